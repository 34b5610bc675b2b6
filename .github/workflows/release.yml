# Publishes a release when a tag such as v0.2.0 is pushed: a tarball, a Debian package and a bill of
# materials for each architecture, and one container image for both.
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
      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - name: Install Rust
        run: |
          rustup toolchain install stable --profile minimal --component llvm-tools
          rustup default stable

      - name: Install strace
        run: sudo apt-get update && sudo apt-get install -y strace

      - name: Check that the tag names this version
        run: |
          version=$(cargo pkgid --locked ringcached | sed 's/.*[#@]//')
          if [[ $GITHUB_REF_NAME != "v$version" ]]; then
            echo "::error::The tag is $GITHUB_REF_NAME, but Cargo.toml says $version."
            exit 1
          fi

      # bin/package tries the static program in an empty chroot, for which it needs a user namespace.
      - name: Allow user namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0

      - name: Build the packages
        run: bin/package --train

      - name: Start two nodes
        run: .ci/first-command target/package/ringcached

      - name: Build the image
        run: |
          docker build --tag "ringcached:$ARCH" --target packaged --file Dockerfile \
            --label "org.opencontainers.image.source=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY" target/package
          docker run --rm "ringcached:$ARCH" --version
          docker save --output "target/package/image-$ARCH.tar" "ringcached:$ARCH"

      - uses: actions/upload-artifact@v4
        with:
          name: ${{ matrix.arch }}
          path: |
            target/package/*.tar.gz
            target/package/*.deb
            target/package/*.cdx.json
            target/package/*.profdata
            target/package/image-*.tar
          if-no-files-found: error

  # Nothing is published unless both builds succeed, and no build runs with the right to publish.
  publish:
    name: Publish
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
      packages: write
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          merge-multiple: true

      - name: Push the image
        run: |
          image=ghcr.io/${GITHUB_REPOSITORY,,}:${GITHUB_REF_NAME#v}
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$GH_TOKEN"
          for arch in x86_64 aarch64; do
            docker load --input "image-$arch.tar"
            docker tag "ringcached:$arch" "$image-$arch"
            docker push "$image-$arch"
          done
          docker buildx imagetools create --tag "$image" "$image-x86_64" "$image-aarch64"
          echo "IMAGE=$image" >>"$GITHUB_ENV"

      - name: Create the release
        run: |
          sha256sum ringcached* >SHA256SUMS
          changelog=$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/blob/$GITHUB_REF_NAME/CHANGELOG.md
          gh release create "$GITHUB_REF_NAME" ringcached* SHA256SUMS --repo "$GITHUB_REPOSITORY" --verify-tag \
            --title "ringcached ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($changelog) for what is new. The container image is \`$IMAGE\`."
