# Three nodes. Programs in this network connect to cache:11211, and Prometheus to port 12211 of each node.
x-node: &node
  image: ringcached:0.1.0
  environment: &options
    RINGCACHED_SECRET: ${RINGCACHED_SECRET:?put a secret into .env}
    RINGCACHED_PEER_LISTEN: 0.0.0.0:7946
    RINGCACHED_ADMIN_LISTEN: 0.0.0.0:12211
    RINGCACHED_JOIN: dns://cache:7946
    RINGCACHED_MEMORY: 1g
  networks: { default: { aliases: [cache] } }
  # Also after a reboot, and after a drain: remove a node with `docker compose stop`.
  restart: unless-stopped
  # Time to hand over what no other node has: 80 s, and a second for each 5 MiB of memory.
  stop_grace_period: 284s
services:
  # Each node has its own port for programs on this machine.
  cache-1:
    <<: *node
    environment: { <<: *options, RINGCACHED_NODE_ID: cache-1 }
    ports: ["127.0.0.1:11211:11211"]
  cache-2:
    <<: *node
    environment: { <<: *options, RINGCACHED_NODE_ID: cache-2 }
    ports: ["127.0.0.1:11212:11211"]
  cache-3:
    <<: *node
    environment: { <<: *options, RINGCACHED_NODE_ID: cache-3 }
    ports: ["127.0.0.1:11213:11211"]
