# Nodes of the cluster. Change it at any time: no read misses while a pod comes or goes.
replicas: 3

# An image made with docs/deploy/Dockerfile. By default `ringcached` with the version of the chart.
image: ""

# Memory of each pod for items, in MiB. The container gets a quarter more, and 128 MiB.
memory: 1024

# Processor time that each pod is sure to get.
cpu: 500m

# The secret that all pods share: the name of a Secret with the key `secret`, or the text itself.
# It has at least 16 bytes, and must never change while the cluster runs. Other keys of the Secret are
# files in /etc/ringcached, for the options `auth-file`, `tls-cert` and `tls-key`.
existingSecret: ""
secret: ""

# Options of a node, as `ringcached --help` names them, such as `connections: 4096`. `copies` can be
# set only at the first install, and `memory` only above: the container's limit depends on it.
options:
  # Time for a new pod to start before others take over the keys of the old one.
  grace: 1m
  # With this, a pod hands over all keys before it stops: a crash after fewer `replicas` loses none.
  # But each update takes longer, and evicts many items if the memory is full.
  # on-sigterm: drain

# A ServiceMonitor for the Prometheus operator, with the labels by which yours finds it.
serviceMonitor:
  enabled: false
  labels: {}

# Fields for the specification of the client Service, such as `type: LoadBalancer`.
service: {}

# Fields for the specification of the pods, such as `tolerations`. `containers` and `volumes` are added to the chart's.
pod: {}
