# bin/package && docker build -t ringcached:0.1.0 -f docs/deploy/Dockerfile target/package
FROM scratch
COPY ringcached /ringcached
USER 65532:65532
# Clients, other nodes, and operators.
EXPOSE 11211 7946/udp 7947 12211
# An option given to `docker run` adds to this one.
ENV RINGCACHED_LISTEN=0.0.0.0
# A large node may take hours to fill. It counts as healthy as soon as it serves.
HEALTHCHECK --interval=5s --start-period=6h CMD ["/ringcached", "ready"]
ENTRYPOINT ["/ringcached"]
