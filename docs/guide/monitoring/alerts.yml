# Prometheus alerting rules. They expect a job named "lictor" that scrapes all servers.
groups:
  - name: lictor
    rules:
      - alert: LictorAgentDown
        expr: up{job="lictor"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not responding or is rejecting the ACL token"
      - alert: LictorNoLeader
        expr: lictor_raft_has_leader == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has no leader, so writes sent to it fail"
      - alert: LictorServerUnhealthy
        # Aggregate by job: only the leader exports this metric, and the leader may change while the alert is pending.
        expr: min by (job) (consul_autopilot_healthy) == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A server is unhealthy. Run lictor status for details."
      - alert: LictorSlowCommits
        expr: histogram_quantile(0.99, sum by (job, le) (rate(lictor_raft_commit_duration_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 commit latency is {{ $value | humanizeDuration }}. Check for a slow disk or network."
      - alert: LictorDiskAlmostFull
        expr: lictor_disk_free_bytes / lictor_disk_size_bytes < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} free disk space"
