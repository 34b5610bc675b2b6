apiVersion: v2
name: ringcached
description: A memcached you scale by starting another node
type: application
version: 0.1.0
appVersion: 0.1.0
# The preStop hook uses the `sleep` action, which is enabled from 1.30 on.
kubeVersion: ">=1.30.0-0"
