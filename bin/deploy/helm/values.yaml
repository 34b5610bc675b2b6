# The number of nodes. You can change it at any time without causing cache misses.
replicas: 3

# An image built from bin/deploy/Dockerfile. The default is `ringcached`, tagged with the chart's appVersion.
image: ""

# Memory for items in each pod, in MiB. The container's limit is 25% higher, plus 128 MiB.
memory: 1024

# The CPU request of each pod. There is no CPU limit.
cpu: 500m

# The secret that the pods share, as `ringcached secret new` prints it. Either name a Secret that has the key
# `secret`, or give the text itself. To replace it, follow "Rotating the secret" in docs/deploy.md. Any other keys
# of the Secret appear as files in /etc/ringcached, where options such as `auth-file`, `tls-cert` and `remotes`
# can use them.
existingSecret: ""
secret: ""

# Options for the nodes, named as in `ringcached --help`, for example `connections: 4096`. A running cluster
# keeps its `copies` and `strict-quorum` until you also run `ringcached config set` in one of the pods.
# Set `memory` above, because the container's limit depends on it.
options:
  # How long the cluster waits for a pod to come back before it moves that pod's keys to the others.
  grace: 1m
  # Makes each pod hand over its keys before it stops, so that a crash right after a scale-in loses nothing.
  # The price is that updates take longer, and evict many items if memory is full.
  # on-sigterm: drain

# Extra ports of the client Service, one for each application. Its clients need no login, can only use keys with
# these prefixes, and `flush_all` empties only those. For example, `shop: { port: 11311, prefixes: ["shop:"] }`.
prefixPorts: {}

# A ServiceMonitor for the Prometheus Operator. Add the labels that your Prometheus selects on.
serviceMonitor:
  enabled: false
  labels: {}

# Extra fields for the spec of the client Service, such as `type: LoadBalancer`. Clients stay in their own zone;
# `trafficDistribution: null` spreads them over all zones.
service:
  trafficDistribution: PreferClose

# Extra fields for the pod spec, such as `tolerations`. `containers` and `volumes` are appended to the chart's own.
pod: {}
