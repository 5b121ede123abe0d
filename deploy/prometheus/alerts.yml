# Each has an entry in docs/monitoring.md.
groups:
  - name: caucus-alerts
    rules:
      - alert: CaucusClusterUnavailable
        expr: max by (job) (caucus_cluster_status{job="caucus",status="unavailable"}) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster is unavailable: some requests fail"
          runbook_url: docs/monitoring.md#caucusclusterunavailable
      - alert: CaucusClusterDegraded
        expr: max by (job) (caucus_cluster_status{job="caucus",status="degraded"}) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has been degraded for ten minutes"
          runbook_url: docs/monitoring.md#caucusclusterdegraded
      - alert: CaucusDiskFull
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="disk_full"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of a node is full"
          runbook_url: docs/monitoring.md#caucusdiskfull
      - alert: CaucusStoreCorrupt
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="corruption"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The store of a node is corrupt"
          runbook_url: docs/monitoring.md#caucusstorecorrupt
      - alert: CaucusBackupFails
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="backup_failing"}) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Scheduled backups fail"
          runbook_url: docs/monitoring.md#caucusbackupfails
      - alert: CaucusNodeDown
        expr: up{job="caucus"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} does not answer"
          description: "A node of three may be lost at any time; a second one takes groups with it."
          runbook_url: docs/monitoring.md#caucusnodedown
      - alert: CaucusGroupWithoutLeader
        expr: etcd_server_has_leader{job="caucus"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} knows no leader of one of its groups"
          description: "Requests for the keys of that group fail."
          runbook_url: docs/monitoring.md#caucusgroupwithoutleader
      - alert: CaucusReplicaStopped
        expr: caucus_raft_stopped_replicas{job="caucus"} + caucus_raft_doubted_replicas{job="caucus"} > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Replicas on node {{ $labels.instance }} have stopped"
          description: "They found their data damaged. The others serve."
          runbook_url: docs/monitoring.md#caucusreplicastopped
      - alert: CaucusRequestsFail
        expr: job:caucus_failed_requests:ratio_rate5m > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests fail"
          description: "Server errors of the HTTP API, etcd's API and ZooKeeper's protocol."
          runbook_url: docs/monitoring.md#caucusrequestsfail
      - alert: CaucusSlowRequests
        expr: job:caucus_request_duration_seconds:p99_rate5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "1 % of all requests take longer than {{ $value | humanizeDuration }}"
          runbook_url: docs/monitoring.md#caucusslowrequests
      - alert: CaucusSlowDisk
        expr: instance:caucus_raft_log_sync_seconds:p99_rate5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of node {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync"
          description: "Groups go on, as fast as the second of their three disks."
          runbook_url: docs/monitoring.md#caucusslowdisk
      - alert: CaucusDiskFillsUp
        expr: predict_linear(caucus_engine_free_bytes{job="caucus"}[1h], 4 * 3600) < 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of node {{ $labels.instance }} is full within four hours"
          runbook_url: docs/monitoring.md#caucusdiskfillsup
      - alert: CaucusHistoryLarge
        expr: >-
          caucus_engine_history_bytes{job="caucus"} >= 128 * 1024 * 1024 and (
          caucus_engine_history_bytes > (caucus_engine_free_bytes - caucus_engine_reserve_bytes) / 2 or
          (caucus_engine_history_bytes > 10 * caucus_engine_live_bytes and caucus_node_history_retention == 0))
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "History takes {{ $value | humanize1024 }}B on node {{ $labels.instance }}"
          runbook_url: docs/monitoring.md#caucushistorylarge
      - alert: CaucusWritesHeldUp
        expr: caucus_engine_stopped_writes{job="caucus"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Writes on node {{ $labels.instance }} wait for its disk"
          description: "It doesn't keep up with what is written."
          runbook_url: docs/monitoring.md#caucuswritesheldup
      - alert: CaucusLeadersChange
        expr: increase(caucus_raft_leader_changes_total{job="caucus"}[10m]) > 5 * caucus_raft_replicas{job="caucus"}
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Groups on node {{ $labels.instance }} lose their leaders again and again"
          runbook_url: docs/monitoring.md#caucusleaderschange
      - alert: CaucusReplicasMissing
        expr: max by (job) (caucus_placement_changing_groups{job="caucus"}) > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Groups have been getting other replicas for an hour"
          runbook_url: docs/monitoring.md#caucusreplicasmissing
      - alert: CaucusClocksDiffer
        expr: >-
          max by (job) (caucus_node_time_seconds{job="caucus"} - timestamp(caucus_node_time_seconds{job="caucus"}))
          - min by (job) (caucus_node_time_seconds{job="caucus"} - timestamp(caucus_node_time_seconds{job="caucus"})) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of two nodes are {{ $value | humanizeDuration }} apart"
          description: "Ages go by them: of the past, and of messages."
          runbook_url: docs/monitoring.md#caucusclocksdiffer
      - alert: CaucusFewFileDescriptors
        expr: process_open_fds{job="caucus"} > 0.8 * process_max_fds{job="caucus"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} has few file descriptors left"
          description: "Without one it takes no connections."
          runbook_url: docs/monitoring.md#caucusfewfiledescriptors
      - alert: CaucusBackupIsLate
        expr: time() - max by (job) (caucus_backup_success_time_seconds{job="caucus"} > 0) > on (job) 3 * max by (job) (caucus_backup_interval_seconds{job="caucus"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          runbook_url: docs/monitoring.md#caucusbackupislate
      - alert: CaucusCertificateExpires
        expr: caucus_tls_certificate_expires_seconds{job="caucus"} - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "After that nobody can connect there."
          runbook_url: docs/monitoring.md#caucuscertificateexpires
