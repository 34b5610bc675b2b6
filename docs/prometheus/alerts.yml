# Alert rules for Prometheus. What to do about each is in docs/troubleshooting.md#alerts.
groups:
  - name: ringcached
    rules:
      - alert: RingcachedNodeDown
        expr: up{job="ringcached"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer"

      # A dead node keeps this series until it returns, is replaced or is dismissed.
      - alert: RingcachedMemberMissing
        expr: min by (member) (ringcached_member_up) == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.member }} is down or unreachable"

      - alert: RingcachedNodeStalled
        expr: ringcached_stalled_ratio > 0.2
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} keeps stalling, which slows down writes on all nodes"

      - alert: RingcachedKeysWithoutCopy
        expr: ringcached_slots_without_copy > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "all copies of some keys are down: reads of them miss"

      - alert: RingcachedTooFewCopies
        expr: ringcached_slots_with_too_few_copies > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "one more failure can lose data"

      - alert: RingcachedRequestsFail
        expr: >
          sum by (instance, reason)
          (rate(ringcached_requests_failed_total{reason!~"value_too_large|authentication|invalid"}[5m])) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "requests to {{ $labels.instance }} fail: {{ $labels.reason }}"

      - alert: RingcachedHitRatioFell
        expr: >
          sum(rate(ringcached_requests_total{command="get",outcome="hit"}[10m]))
          / sum(rate(ringcached_requests_total{command="get"}[10m]))
          < 0.8 * sum(rate(ringcached_requests_total{command="get",outcome="hit"}[10m] offset 1h))
          / sum(rate(ringcached_requests_total{command="get"}[10m] offset 1h))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "the hit ratio is a fifth lower than an hour ago"

      - alert: RingcachedSlowRequests
        expr: >
          histogram_quantile(0.99,
          sum by (le, instance) (rate(ringcached_request_duration_seconds_bucket[5m]))) > 0.05
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one in a hundred requests to {{ $labels.instance }} takes more than 50 ms"

      - alert: RingcachedPeerSlow
        expr: increase(ringcached_breakers_opened_total[5m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} got no timely answers from another node"

      - alert: RingcachedClockWrong
        expr: abs(ringcached_member_clock_ahead_seconds) > 2
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "the clock of {{ $labels.member }} differs from the others"

      - alert: RingcachedTransfersPaused
        expr: ringcached_transfers_paused == 1
        for: 30m
        labels: { severity: warning }
        annotations:
          summary: "transfers of {{ $labels.instance }} are paused: joins do not finish"

      - alert: RingcachedMemoryFull
        expr: >
          sum(rate(ringcached_misses_total{reason="evicted"}[5m]))
          > 0.01 * sum(rate(ringcached_requests_total{command="get"}[5m]))
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "more than 1% of the reads miss because memory is full"

      - alert: RingcachedFlushed
        expr: increase(ringcached_flushes_total[10m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "a client of {{ $labels.instance }} deleted all items"

      - alert: RingcachedHotKey
        expr: >
          max(ringcached_hottest_key_requests_per_second) > 1000
          and max(ringcached_hottest_key_requests_per_second)
          > 0.2 * sum(rate(ringcached_requests_total[5m]))
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "one key gets more than a fifth of all requests"

      - alert: RingcachedNodeRefused
        expr: increase(ringcached_peers_refused_total[10m]) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} refuses other nodes, as with another secret"

      - alert: RingcachedCertificateExpires
        expr: ringcached_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: "the certificate of {{ $labels.instance }} for {{ $labels.use }} expires within two weeks"
