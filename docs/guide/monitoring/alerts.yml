# Alerts for Prometheus. They expect a job called "lictor" that scrapes all servers.
groups:
  - name: lictor
    rules:
      - alert: LictorAgentDown
        expr: up{job="lictor"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} does not answer, or refuses the token"
      - alert: LictorNoLeader
        expr: lictor_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} knows no leader: writes through it fail"
      - alert: LictorServerUnhealthy
        # Only the leader has this metric, and the leader may change while the alert waits.
        expr: min by (job) (consul_autopilot_healthy) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A server is not healthy: run lictor status"
      - alert: LictorSlowCommits
        expr: histogram_quantile(0.99, sum by (job, le) (rate(lictor_raft_commit_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "1 % of commits take over {{ $value | humanizeDuration }}: a disk or the network is slow"
      - alert: LictorDiskAlmostFull
        expr: lictor_disk_free_bytes / lictor_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $value | humanizePercentage }} of the disk of {{ $labels.instance }} is free"
