# shellcheck shell=bash
# Builds the image from a clone, on a machine without Rust, as in docs/install.md.
#
# The guest cannot pull the official Rust image, so .ci/deploy has put a substitute in /opt/rust-image.

diagnose() {
    docker ps --all
    docker logs --tail 40 ringcached
}

if command -v cargo; then fail "the guest is not supposed to have Rust"; fi
tar -c -C /opt/rust-image . | docker import - rust:1.100-slim-bookworm >/dev/null

scenario "the image builds from source"
docker build -t ringcached:0.1.0 . &>/tmp/build.log || fail "$(tail -n 40 /tmp/build.log)"

scenario "that image runs a single node"
check_single_node
