# Builds the image from source, which needs nothing but Docker:
#
#     docker build -t ringcached:0.1.0 .
#
# A release uses the profile-guided program from `bin/package --train` instead:
#
#     docker build -t ringcached:0.1.0 --target packaged -f Dockerfile target/package

FROM scratch AS base
USER 65532:65532
# 11211 is for clients, 7946 and 7947 are for other nodes, and 12211 is the admin port.
EXPOSE 11211 7946/udp 7947 12211
# This is a variable rather than an argument, so that arguments to `docker run` do not replace it.
ENV RINGCACHED_LISTEN=0.0.0.0
# A large node can take hours to fetch its data. The container turns healthy as soon as the node serves.
HEALTHCHECK --interval=5s --start-period=6h CMD ["/ringcached", "ready"]
ENTRYPOINT ["/ringcached"]

# Docker's legacy builder runs every stage up to its target, so this one comes before the compiler.
# It then runs in a build from source as well, where the pattern matches only the licences.
FROM base AS packaged
COPY LICENSE-* ringcache[d] /

FROM docker.io/library/rust:1.100-slim-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked --package ringcached --config bin/deploy/static.toml --target "$(rustc --print host-tuple)" \
    && mv target/*/release/ringcached / \
    && rm -r target

FROM base
COPY LICENSE-* /
COPY --from=build /ringcached /
