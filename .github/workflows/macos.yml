# Builds both programs on Apple silicon and runs the quick suite, as a developer would.
name: macOS

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    name: Quick suite
    runs-on: macos-15
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install Rust
        run: |
          rustup toolchain install stable --profile minimal
          rustup default stable

      - name: Check the benchmarks too
        run: cargo check --locked --all-targets

      - name: Run the quick suite with a terminal's limit on open files
        run: |
          ulimit -Sn 256
          cargo test --locked --no-fail-fast
