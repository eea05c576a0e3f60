# Alerts for Prometheus. The page docs/metrics.md has the same, with what to do. They name a node by its label
# `instance`.
groups:
  - name: dd-node
    rules:
      - alert: DdNodeSilent
        expr: up{job="dd-node"} == 0 or (up == 0 and on (job, instance) last_over_time(dd_node_info[1d]))
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "See that the program runs, and start it."
      - alert: DdClusterGone
        expr: count by (job, namespace) (last_over_time(dd_node_info[1d])) unless count by (job, namespace) (dd_node_info)
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "No node of {{ $labels.job }} answers"
          description: "Start the nodes. If the cluster was removed on purpose, silence this alert for a day."
      - alert: DdCritical
        expr: max by (job, kind) (dd_problems{severity="critical"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.job }} has a critical problem: {{ $labels.kind }}"
          description: "Type `dd-node status` on any node, or open its status page: the problem stands first, with what to do."
      - alert: DdWarning
        expr: max by (job, kind) (dd_problems{severity="warning"}) > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.job }} has a problem: {{ $labels.kind }}"
          description: "Type `dd-node status` on any node, or open its status page: the problem stands first, with what to do."
      - alert: DdNotReady
        expr: dd_ready == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has not caught up"
          description: "Follow the reason that /readyz gives."
      - alert: DdPeerBehind
        expr: dd_peer_behind_events > 10000 and dd_peer_connected == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.peer }} lacks {{ $value }} events of {{ $labels.instance }}"
          description: "Look at the load of the peer and at the wire to it."
      - alert: DdTombstonesPileUp
        expr: dd_tombstones > 300000
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} keeps {{ $value }} tombstones"
          description: "Bring back the peer that dd_peer_awaited_tombstones names. Remove it only if it is gone for good."
      - alert: DdNearMemoryCeiling
        expr: dd_memory_resident_bytes > 0.8 * dd_memory_ceiling_bytes
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} is close to its memory ceiling and rejects large requests"
          description: "Look for clients with large buffers. If there are none, restart the node or give it more memory."
      - alert: DdRedisCertificateEnds
        expr: dd_redis_certificate_expiry_timestamp_seconds - time() < 3 * 86400
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The certificate that {{ $labels.instance }} shows to clients of Redis ends soon, or has ended"
          description: "Replace its files. The node reads them by itself."
      - alert: DdBarriersMissed
        expr: increase(dd_barriers_total{result="missed"}[5m]) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Calls of {{ $labels.instance }} that ask other nodes fail"
          description: "See that enough nodes run and reach each other."
      - alert: DdBackupOverdue
        expr: time() - max by (job, namespace) (max_over_time(dd_last_backup_timestamp_seconds[7d])) > 26 * 3600
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "No node of {{ $labels.job }} has completed a backup for over a day"
          description: "Check the job that runs dd-node backup."
