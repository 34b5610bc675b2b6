# Publishes a release when a tag such as v0.2.0 is pushed: the files that docs/install.md lists, the
# image and the chart in the repository's container registry, and the crates.
name: Release

on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  advisories:
    name: Advisories
    uses: ./.github/workflows/advisories.yml

  check:
    name: Check the version and the crates
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          fetch-depth: 0

      - name: Install Rust
        run: rustup update stable

      - name: Check that the tag names this version
        run: |
          version=$(cargo pkgid --locked ringcached | sed 's/.*[#@]//')
          if [[ $GITHUB_REF_NAME != "v$version" ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml says $version."
            exit 1
          fi

      # Published crates can't be replaced.
      - name: Check that the release has been prepared
        run: |
          if grep -F "${GITHUB_REF_NAME#v} (unreleased)" CHANGELOG.md ||
            grep "No release has been published" README.md docs/install.md ||
            ! grep -q '^repository = ' Cargo.toml; then
            echo "::error::Finish the first step under Releases in CONTRIBUTING.md."
            exit 1
          fi

      - name: Compare the libraries with the previous release
        run: .ci/semver

      - name: Build each crate from its archive
        run: cargo publish --workspace --locked --dry-run

  # Each architecture builds on its own hardware, because bin/package runs the program that it packages.
  build:
    name: Build for ${{ matrix.arch }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    strategy:
      matrix:
        include:
          - { arch: x86_64, runner: ubuntu-24.04 }
          - { arch: aarch64, runner: ubuntu-24.04-arm }
    env:
      ARCH: ${{ matrix.arch }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install Rust
        run: |
          rustup toolchain install stable --profile minimal --component llvm-tools
          rustup default stable

      - name: Install strace
        run: sudo apt-get update && sudo apt-get install -y strace

      # bin/package tries the static program in an empty chroot, for which it needs a user namespace.
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0

      - name: Build the packages
        run: |
          # The chart is the same for all architectures, so one of them packages it.
          chart=()
          if [[ $ARCH == x86_64 ]]; then chart=(--chart "ghcr.io/${GITHUB_REPOSITORY,,}"); fi
          bin/package --train "${chart[@]}"

      - name: Start two nodes
        run: .ci/first-command target/package/ringcached

      - name: Build the image
        run: |
          version=${GITHUB_REF_NAME#v}
          docker build --tag "ringcached:$version" --target packaged --file Dockerfile \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" target/package
          docker run --rm "ringcached:$version" --version
          docker save "ringcached:$version" | gzip >"target/package/ringcached-$version-$ARCH-image.tar.gz"

      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: |
            target/package/*.tar.gz
            target/package/*.deb
            target/package/*.cdx.json
            target/package/*.profdata
            target/package/*.tgz
          if-no-files-found: error

  # Nothing is published unless all of the above succeed, and no build runs with the right to publish.
  publish:
    name: Publish
    needs: [advisories, check, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true

      - name: Push the image
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}:$version
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in x86_64 aarch64; do
            docker load --input "ringcached-$version-$arch-image.tar.gz"
            docker tag "ringcached:$version" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
          echo "IMAGE=$image" >>"$GITHUB_ENV"

      - name: Push the chart
        run: |
          charts=oci://ghcr.io/${GITHUB_REPOSITORY,,}/charts
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          helm push ringcached-*.tgz "$charts"
          echo "CHART=$charts/ringcached" >>"$GITHUB_ENV"

      - name: Create the release
        run: |
          version=${GITHUB_REF_NAME#v}
          sources=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME
          files=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME
          sha256sum ringcached* >SHA256SUMS
          cat >notes.md <<END
          The [changelog]($sources/CHANGELOG.md) says what is new, and [Installing]($sources/docs/install.md) explains the files below.

          ~~~sh
          # Debian and Ubuntu
          curl -fLO $files/ringcached_${version}_\$(dpkg --print-architecture).deb && sudo apt install ./ringcached_${version}_*.deb
          # Any Linux
          curl -fL $files/ringcached-$version-\$(uname -m)-linux.tar.gz | tar -xz
          # Docker
          docker run -p 127.0.0.1:11211:11211 $IMAGE
          # Kubernetes, once you have created the secret
          helm install ringcached $CHART --version $version --set existingSecret=ringcached
          ~~~
          END
          gh release create "$GITHUB_REF_NAME" ringcached* SHA256SUMS --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "ringcached $version" --notes-file notes.md

  # This comes last, because a published crate cannot be replaced.
  crates:
    name: Publish the crates
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false

      - name: Install Rust
        run: rustup update stable

      # The registry accepts five new names at once, and then one every ten minutes. Cargo can neither
      # wait for that nor resume, so each attempt leaves out what is already there.
      - name: Publish
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
        run: |
          crates=$(cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | select(.publish != []) | .name')
          while true; do
            missing=()
            for crate in $crates; do
              # In the workspace, cargo would find the local crate.
              (cd / && cargo info "$crate@${GITHUB_REF_NAME#v}" &>/dev/null) || missing+=(--package "$crate")
            done
            ((${#missing[@]} > 0)) || break
            # `check` has built them, so no build script needs to run next to the token.
            cargo publish --locked --no-verify "${missing[@]}" 2>&1 | tee "$RUNNER_TEMP/publish.log" && break
            grep -q 'status 429' "$RUNNER_TEMP/publish.log" || exit 1
            sleep 10m
          done
