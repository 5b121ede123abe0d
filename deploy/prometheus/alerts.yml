# Each alert has a runbook entry in docs/operate/monitoring.md.
groups:
  - name: caucus-alerts
    rules:
      - alert: CaucusClusterUnavailable
        expr: max by (job) (caucus_cluster_status{job="caucus",status="unavailable"}) == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The cluster is unavailable: some requests are failing"
          runbook_url: docs/operate/monitoring.md#caucusclusterunavailable
      - alert: CaucusClusterDegraded
        expr: max by (job) (caucus_cluster_status{job="caucus",status="degraded"}) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The cluster has been degraded for ten minutes"
          runbook_url: docs/operate/monitoring.md#caucusclusterdegraded
      - alert: CaucusDiskFull
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="disk_full"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The disk of a node is full"
          runbook_url: docs/operate/monitoring.md#caucusdiskfull
      - alert: CaucusStoreCorrupt
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="corruption"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The store of a node is corrupt"
          runbook_url: docs/operate/monitoring.md#caucusstorecorrupt
      - alert: CaucusWritesLost
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="writes_lost"}) == 1
        labels:
          severity: critical
        annotations:
          summary: "A group has lost acknowledged writes"
          runbook_url: docs/operate/monitoring.md#caucuswriteslost
      - alert: CaucusReplicasDiffer
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="replicas_differ"}) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The replicas of a group store different data"
          runbook_url: docs/operate/monitoring.md#caucusreplicasdiffer
      - alert: CaucusBackupFails
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="backup_failing"}) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Scheduled backups are failing"
          runbook_url: docs/operate/monitoring.md#caucusbackupfails
      - alert: CaucusConnectionLimit
        expr: max by (job) (max_over_time(caucus_cluster_problems{job="caucus",kind="connection_limit"}[2m])) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A node has reached its connection limit"
          runbook_url: docs/operate/monitoring.md#caucusconnectionlimit
      - alert: CaucusIdempotencyLimit
        expr: max by (job) (max_over_time(caucus_cluster_problems{job="caucus",kind="idempotency_limit"}[2m])) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A group is close to its limit on idempotency keys"
          runbook_url: docs/operate/monitoring.md#caucusidempotencylimit
      - alert: CaucusHealthChecksImpaired
        expr: max by (job) (max_over_time(caucus_cluster_problems{job="caucus",kind="checks_impaired"}[30s])) == 1
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The health checks of service instances are impaired"
          runbook_url: docs/operate/monitoring.md#caucushealthchecksimpaired
      - alert: CaucusWatchesLag
        expr: >-
          caucus_router_watch_lag_seconds{job="caucus"} >= 10
          unless on (job, instance) max_over_time(caucus_cluster_status{job="caucus",status="unavailable"}[2m]) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Watches on {{ $labels.instance }} are behind"
          runbook_url: docs/operate/monitoring.md#caucuswatcheslag
      - alert: CaucusHoldsOverridden
        expr: max by (job) (caucus_cluster_problems{job="caucus",kind="holds_overridden"}) == 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "A nearly full disk overrides history holds"
          runbook_url: docs/operate/monitoring.md#caucusholdsoverridden
      - alert: CaucusHoldLost
        expr: sum by (job) (increase(caucus_history_holds_lost_total{job="caucus"}[30m])) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A history hold has expired or is broken"
          runbook_url: docs/operate/monitoring.md#caucusholdlost
      - alert: CaucusFollowerLags
        expr: max by (job) (caucus_follow_lag_seconds{job="caucus"}) > 30
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The follower is more than 30 s behind its source"
          runbook_url: docs/operate/monitoring.md#caucusfollowerlags
      - alert: CaucusFollowerFails
        expr: max by (job) (caucus_follow_problems{job="caucus"}) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Follower mode has a problem"
          runbook_url: docs/operate/monitoring.md#caucusfollowerfails
      - alert: CaucusClusterOutdated
        expr: max by (job, kind) (caucus_cluster_problems{job="caucus",kind=~"follower_stopped|follower_diverged|primary_deposed"}) == 1
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The cluster neither accepts nor copies writes: {{ $labels.kind }}"
          runbook_url: docs/operate/monitoring.md#caucusclusteroutdated
      - alert: CaucusPromotionStuck
        expr: >-
          max by (job) (caucus_follow_phases{job="caucus",phase=~"aborting|forcing|opening|demoting|demoted"}
          or (caucus_follow_phases{job="caucus",phase="promoting"}
          unless on (job) rate(caucus_follow_idempotency_records_total{job="caucus"}[1m]) > 0)) == 1
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A promotion has not finished, and writes may fail"
          runbook_url: docs/operate/monitoring.md#caucuspromotionstuck
      - alert: CaucusNodeDown
        expr: up{job="caucus"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} is unreachable"
          description: "A group of three replicas tolerates one failed node; a second failure loses its quorum."
          runbook_url: docs/operate/monitoring.md#caucusnodedown
      - alert: CaucusNodesAbsent
        expr: absent(up{job="caucus"})
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Prometheus has discovered no node of the cluster"
          runbook_url: docs/operate/monitoring.md#caucusnodesabsent
      - alert: CaucusGroupWithoutLeader
        expr: etcd_server_has_leader{job="caucus"} == 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Node {{ $labels.instance }} has no leader for one of its groups"
          description: "Requests for the keys of that group fail."
          runbook_url: docs/operate/monitoring.md#caucusgroupwithoutleader
      - alert: CaucusReplicaStopped
        expr: instance:caucus_raft_stopped_replicas:sum > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Replicas on node {{ $labels.instance }} have stopped"
          description: "The replicas detected corrupt data. The other replicas continue to serve requests."
          runbook_url: docs/operate/monitoring.md#caucusreplicastopped
      - alert: CaucusRequestsFail
        expr: job:caucus_failed_requests:ratio_rate5m > 0.01
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value | humanizePercentage }} of all requests are failing"
          description: "Server errors of the HTTP API, etcd's API and ZooKeeper's protocol."
          runbook_url: docs/operate/monitoring.md#caucusrequestsfail
      - alert: CaucusSlowRequests
        expr: job:caucus_request_duration_seconds:p99_rate5m > 0.5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The p99 request latency is {{ $value | humanizeDuration }}"
          runbook_url: docs/operate/monitoring.md#caucusslowrequests
      - alert: CaucusOverloaded
        # Patient clients and ZooKeeper clients are delayed, but not refused. Requests also expire during an outage.
        expr: >-
          (sum by (job, instance, queue) (rate(caucus_overload_shed_requests_total{job="caucus",cause!="abandoned"}[2m])) > 1
          or sum by (job, instance, queue) (rate(caucus_overload_queue_delay_seconds_count{job="caucus"}[2m])
          - ignoring (le) rate(caucus_overload_queue_delay_seconds_bucket{job="caucus",le="0.5"}[2m])) > 1)
          unless on (job, instance) caucus_cluster_status{job="caucus",status="unavailable"} == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The {{ $labels.queue }} queue of node {{ $labels.instance }} delays or sheds requests"
          runbook_url: docs/operate/monitoring.md#caucusoverloaded
      - alert: CaucusSlowDisk
        expr: instance:caucus_raft_log_sync_seconds:p99_rate5m > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of node {{ $labels.instance }} takes {{ $value | humanizeDuration }} to sync"
          description: "Groups remain available and commit at the speed of the second fastest of their three disks."
          runbook_url: docs/operate/monitoring.md#caucusslowdisk
      - alert: CaucusDiskFillsUp
        expr: predict_linear(caucus_engine_free_bytes{job="caucus"}[1h], 4 * 3600) < 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The disk of node {{ $labels.instance }} will be full within four hours"
          runbook_url: docs/operate/monitoring.md#caucusdiskfillsup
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
          runbook_url: docs/operate/monitoring.md#caucushistorylarge
      - alert: CaucusWritesHeldUp
        expr: caucus_engine_stopped_writes{job="caucus"} > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Writes on node {{ $labels.instance }} are stalled"
          description: "The disk cannot keep up with the write rate."
          runbook_url: docs/operate/monitoring.md#caucuswritesheldup
      - alert: CaucusLeadersChange
        # A drained node has seen the changes of replicas that it no longer has.
        expr: >-
          increase(caucus_raft_leader_changes_total{job="caucus"}[10m])
          > 5 * clamp_min(max_over_time(caucus_raft_replicas{job="caucus"}[10m]), 2)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Groups on node {{ $labels.instance }} change leaders frequently"
          runbook_url: docs/operate/monitoring.md#caucusleaderschange
      - alert: CaucusReplicasMissing
        expr: job:caucus_placement_changing_groups:max > 0
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: "Membership changes have been in progress for an hour"
          runbook_url: docs/operate/monitoring.md#caucusreplicasmissing
      - alert: CaucusClocksDiffer
        expr: >-
          max by (job) (caucus_node_time_seconds{job="caucus"} - timestamp(caucus_node_time_seconds{job="caucus"}))
          - min by (job) (caucus_node_time_seconds{job="caucus"} - timestamp(caucus_node_time_seconds{job="caucus"})) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The clocks of two nodes are {{ $value | humanizeDuration }} apart"
          description: "Revision times and the retention of topic messages depend on the clocks."
          runbook_url: docs/operate/monitoring.md#caucusclocksdiffer
      - alert: CaucusFewFileDescriptors
        expr: process_open_fds{job="caucus"} > 0.8 * process_max_fds{job="caucus"}
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "Node {{ $labels.instance }} has few file descriptors left"
          description: "A node without free file descriptors cannot accept connections."
          runbook_url: docs/operate/monitoring.md#caucusfewfiledescriptors
      - alert: CaucusBackupIsLate
        expr: time() - max by (job) (caucus_backup_success_time_seconds{job="caucus"} > 0) > on (job) 3 * max by (job) (caucus_backup_interval_seconds{job="caucus"})
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          runbook_url: docs/operate/monitoring.md#caucusbackupislate
      - alert: CaucusCertificateExpires
        expr: caucus_tls_certificate_expires_seconds{job="caucus"} - time() < 14 * 86400
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of node {{ $labels.instance }} expires in {{ $value | humanizeDuration }}"
          description: "Connections to that port will fail once the certificate has expired."
          runbook_url: docs/operate/monitoring.md#caucuscertificateexpires
      # Tasks also fail during an outage, which has its own alerts.
      - alert: CaucusTaskFailing
        expr: increase(caucus_node_task_failures_total{job="caucus"}[10m]) > 0 and increase(caucus_node_task_failures_total{job="caucus"}[10m] offset 10m) > 0 and on (job, instance) caucus_cluster_status{job="caucus",status="healthy"} == 1
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Task {{ $labels.task }} keeps failing on node {{ $labels.instance }}"
          runbook_url: docs/operate/monitoring.md#caucustaskfailing
