apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
clusterDNS: [10.9.0.1]
clusterDomain: cluster.local
resolvConf: ""
# The guest has no cgroup controllers, and cannot raise its limits or lower OOM scores.
cgroupsPerQOS: false
enforceNodeAllocatable: []
maxOpenFiles: 20000
oomScoreAdj: 0
# Swap and free disk space are the host's business.
failSwapOn: false
evictionHard: { nodefs.available: "1%" }
imageGCHighThresholdPercent: 100
# Nothing outside the guest can connect.
authentication: { anonymous: { enabled: true }, webhook: { enabled: false } }
authorization: { mode: AlwaysAllow }
