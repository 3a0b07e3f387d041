# Prometheus alerting rules. They expect a job named "lictor" that scrapes all servers, and the client agents that
# use TLS or an audit log.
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
      - alert: LictorStorageQuotaAlmostFull
        expr: lictor_store_quota_used_ratio >= 0.8 < 0.95
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its storage quota. Run lictor operator storage."
      - alert: LictorStorageQuotaFull
        expr: lictor_store_quota_used_ratio >= 0.95
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its storage quota, at which new keys are refused"
      - alert: LictorCertificateExpiresSoon
        # Lower both thresholds if your certificates are short-lived.
        expr: lictor_tls_expiry_seconds < 30 * 86400 >= 7 * 86400
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The {{ $labels.certificate }} certificate of {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
      - alert: LictorCertificateExpiring
        expr: lictor_tls_expiry_seconds < 7 * 86400
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "Replace the {{ $labels.certificate }} certificate of {{ $labels.instance }}: {{ $value | humanizeDuration }} left"
      - alert: LictorCertificateRefused
        expr: lictor_tls_refused == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot connect to another agent because of a certificate ({{ $labels.certificate }})"
      - alert: LictorAutoEncryptFailing
        expr: lictor_auto_encrypt_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "No server issues a certificate to {{ $labels.instance }}"
      - alert: LictorBackupFailing
        expr: lictor_backup_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "Scheduled snapshots are failing or stalled on {{ $labels.instance }}"
      - alert: LictorBackupOverdue
        expr: min by (job) (lictor_backup_overdue) == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The newest scheduled snapshot is older than two intervals"
      - alert: LictorAuditFailing
        expr: lictor_audit_failing == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its audit log"
      - alert: LictorAuditRotationFailing
        expr: lictor_audit_rotation_failing == 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot rotate its audit log"
      - alert: LictorAuditRecordsLost
        expr: increase(lictor_audit_lost_records_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has dropped audit records"
      - alert: LictorPortBlocked
        expr: lictor_cluster_blocked_ports > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} reports a blocked port. Run lictor status there for its address."
      - alert: LictorDatacenterUnreachable
        expr: lictor_wan_unreachable_datacenters > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} cannot reach another datacenter. Run lictor status for its name."
      - alert: LictorAclReplicationFailing
        expr: lictor_acl_replication_failing == 1
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "The ACL replica on {{ $labels.instance }} does not follow the primary datacenter, or has no replication token"
      - alert: LictorOtherClusterRefused
        expr: lictor_cluster_refused_agents > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has refused an agent of another cluster"
      - alert: LictorCatalogOutOfSync
        expr: lictor_catalog_in_sync == 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "The catalog lacks changes to the services or checks of {{ $labels.instance }}"
      - alert: LictorScriptsOpen
        expr: lictor_scripts_open == 1
        labels: { severity: warning }
        annotations:
          summary: "Every local user can run commands as the agent {{ $labels.instance }}"
