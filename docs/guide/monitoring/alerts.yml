# Prometheus rules for Lictor. They expect a job named "lictor" that scrapes all servers and client agents of one or more
# datacenters. A target's `datacenter` label, if present, overrides the name that the agent reports.
# Consul's metrics are selected by the end of their names, so the rules work with any `telemetry.metrics_prefix`.
# The rules depend on the recorded series above them, so keep them in one group and in this order.
groups:
  - name: lictor
    rules:
      # 1 if a scraped server knows a leader, otherwise 0. Unlike the agent's metric, this series names the datacenter.
      # `unless` drops the samples from before a restart of Prometheus, which otherwise count for five more minutes.
      - record: lictor:server_has_leader
        expr: |
          max by (job, instance, datacenter) (
            (lictor_raft_has_leader{datacenter=""} unless up == 0) + ignoring (datacenter) group_right
            0 * group without () ({__name__=~".+_members_servers"})
            or ignoring (datacenter) (lictor_raft_has_leader unless up == 0)
          )
      # 1 if any server of the datacenter knows a leader, -1 for a retired datacenter, otherwise 0.
      # Dead servers export nothing, and service discovery may drop their targets, so this series renews itself until
      # the datacenter is retired. The range only limits how long Prometheus itself may be down.
      - record: lictor:datacenter_has_leader
        expr: |
          max by (job, datacenter) (lictor:server_has_leader{datacenter!=""})
          or -1 * group by (job, datacenter) (lictor:retired_datacenter)
          or 0 * group by (job, datacenter) (last_over_time(lictor:datacenter_has_leader[7d]) >= 0)
          or 0 * group by (job, datacenter) (
            up{job="lictor", datacenter!=""} or on (job, instance) {__name__=~".+_members_servers", job="lictor"}
          )
      # A full disk or an expired certificate can stop the scrapes, so these two series keep their last value meanwhile.
      - record: lictor:disk_free_ratio
        expr: lictor_disk_free_bytes / lictor_disk_size_bytes or (lictor:disk_free_ratio and on (job, instance) up == 0)
      - record: lictor:tls_expiry_seconds
        expr: lictor_tls_expiry_seconds or (lictor:tls_expiry_seconds and on (job, instance) up == 0)

      - alert: LictorAgentDown
        expr: up{job="lictor"} == 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is not responding or is rejecting the ACL token"
      - alert: LictorNoLeader
        # The second and third terms apply while no datacenter's name is known, as when Prometheus first starts during
        # an outage. Such an alert has no `datacenter` label, and lasts until a server of the job knows a leader.
        expr: |
          lictor:datacenter_has_leader == 0
          or (
            group by (job) (up{job="lictor"} or lictor:server_has_leader)
            unless on (job) lictor:server_has_leader == 1
            unless on (job) (
              lictor:datacenter_has_leader
              unless on (job) ALERTS{alertname="LictorNoLeader", alertstate="firing", datacenter=""}
            )
          )
          or (absent(up{job="lictor"}) unless on () (lictor:server_has_leader or lictor:datacenter_has_leader))
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "No server of {{ or $labels.datacenter $labels.job }} reports a leader. The servers have lost their quorum, are down, or cannot be scraped."
      - alert: LictorServerHasNoLeader
        expr: lictor_raft_has_leader == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has no leader, so writes sent to it fail"
      - alert: LictorServerUnhealthy
        # Aggregate: only the leader exports this metric, and the leader may change while the alert is pending.
        expr: |
          group by (job, datacenter) (lictor:server_has_leader and on (job, instance) {__name__=~".+_autopilot_healthy"} == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "A server of {{ or $labels.datacenter $labels.job }} is unhealthy. Run lictor status for details."
      - alert: LictorSlowCommits
        expr: |
          max by (job, datacenter) (
            0 * lictor:server_has_leader + on (job, instance) group_left
            max by (job, instance) (histogram_quantile(0.99, rate(lictor_raft_commit_duration_seconds_bucket[5m])) > 0.25)
          )
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "p99 commit latency in {{ or $labels.datacenter $labels.job }} is {{ $value | humanizeDuration }}. Check for a slow disk or network."
      - alert: LictorDiskAlmostFull
        expr: lictor:disk_free_ratio < 0.1
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} free disk space"
      - alert: LictorInodesAlmostFull
        expr: lictor_disk_free_inodes / lictor_disk_inodes < 0.05 and lictor_disk_free_inodes < 100000
        for: 5m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has only {{ $value | humanizePercentage }} free inodes"
      - alert: LictorDiskFull
        expr: lictor_disk_full == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} cannot write its raft log for lack of disk space or inodes"
      - alert: LictorRaftSnapshotFailing
        expr: lictor_raft_snapshot_failing == 1
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "The disk of {{ $labels.instance }} has no room for a raft snapshot, so it will fill up"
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
        expr: lictor:tls_expiry_seconds < 7 * 86400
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
        expr: |
          group by (job, datacenter) (lictor:server_has_leader and on (job, instance) lictor_backup_overdue == 1)
          unless on (job, datacenter) (lictor:server_has_leader and on (job, instance) lictor_backup_overdue == 0)
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "The newest scheduled snapshot of {{ or $labels.datacenter $labels.job }} is older than two intervals"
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
      - alert: LictorLargePacketsLost
        expr: lictor_cluster_lossy_paths > 0
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "Large packets from {{ $labels.instance }} do not reach another server. Run lictor status, and check the MTU."
      - alert: LictorClockWrong
        expr: lictor_cluster_wrong_clock == 1
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "The clock of {{ $labels.instance }} is more than a minute from the rest of its datacenter"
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
