# bin/package && docker build -t ringcached:0.1.0 -f bin/deploy/Dockerfile target/package
FROM scratch
COPY ringcached /ringcached
USER 65532:65532
# 11211 is for clients, 7946 and 7947 are for other nodes, and 12211 is the admin port.
EXPOSE 11211 7946/udp 7947 12211
# This is a variable rather than an argument, so that arguments to `docker run` do not replace it.
ENV RINGCACHED_LISTEN=0.0.0.0
# A large node can take hours to fetch its data. The container turns healthy as soon as the node serves.
HEALTHCHECK --interval=5s --start-period=6h CMD ["/ringcached", "ready"]
ENTRYPOINT ["/ringcached"]
