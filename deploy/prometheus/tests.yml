# Run with `promtool test rules tests.yml`. Each alert has a case in which it fires and a case in which it does not.
rule_files:
  - rules.yml
  - alerts.yml

evaluation_interval: 15s

tests:
  - interval: 15s
    input_series:
      - series: 'up{job="caucus",instance="a:1"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 1m
        alertname: CaucusNodeDown
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "Node a:1 is unreachable"
              description: "A group of three replicas tolerates one failed node; a second failure loses its quorum."
              runbook_url: docs/operate/monitoring.md#caucusnodedown
  - interval: 15s
    input_series:
      - series: 'up{job="caucus",instance="a:1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 1m
        alertname: CaucusNodeDown
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'up{job="caucus",instance="a:1"}'
        values: "0x20 stale"
    alert_rule_test:
      - eval_time: 5m
        alertname: CaucusNodesAbsent
        exp_alerts: []
      - eval_time: 8m
        alertname: CaucusNodesAbsent
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "Prometheus has discovered no node of the cluster"
              runbook_url: docs/operate/monitoring.md#caucusnodesabsent
  - interval: 15s
    input_series:
      - series: 'etcd_server_has_leader{job="caucus",instance="a:1"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 1m
        alertname: CaucusGroupWithoutLeader
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "Node a:1 has no leader for one of its groups"
              description: "Requests for the keys of that group fail."
              runbook_url: docs/operate/monitoring.md#caucusgroupwithoutleader
  - interval: 15s
    input_series:
      - series: 'etcd_server_has_leader{job="caucus",instance="a:1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 1m
        alertname: CaucusGroupWithoutLeader
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_raft_stopped_replicas{job="caucus",instance="a:1"}'
        values: "0x20"
      - series: 'caucus_raft_doubted_replicas{job="caucus",instance="a:1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: CaucusReplicaStopped
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "Replicas on node a:1 have stopped"
              description: "The replicas detected corrupt data. The other replicas continue to serve requests."
              runbook_url: docs/operate/monitoring.md#caucusreplicastopped
  - interval: 15s
    input_series:
      - series: 'caucus_raft_stopped_replicas{job="caucus",instance="a:1"}'
        values: "0x20"
      - series: 'caucus_raft_doubted_replicas{job="caucus",instance="a:1"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: CaucusReplicaStopped
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",code="200"}'
        values: "0+100x80"
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",code="503"}'
        values: "0+5x80"
    alert_rule_test:
      - eval_time: 15m
        alertname: CaucusRequestsFail
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "4.762% of all requests are failing"
              description: "Server errors of the HTTP API, etcd's API and ZooKeeper's protocol."
              runbook_url: docs/operate/monitoring.md#caucusrequestsfail
  - interval: 15s
    input_series:
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",code="200"}'
        values: "0+1000x80"
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",code="503"}'
        values: "0+1x80"
    alert_rule_test:
      - eval_time: 15m
        alertname: CaucusRequestsFail
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="0.1"}'
        values: "0+90x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowRequests
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The p99 request latency is 910ms"
              runbook_url: docs/operate/monitoring.md#caucusslowrequests
  - interval: 15s
    input_series:
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="0.1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowRequests
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_raft_log_sync_seconds_bucket{job="caucus",instance="a:1",le="0.1"}'
        values: "0+90x90"
      - series: 'caucus_raft_log_sync_seconds_bucket{job="caucus",instance="a:1",le="1"}'
        values: "0+100x90"
      - series: 'caucus_raft_log_sync_seconds_bucket{job="caucus",instance="a:1",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowDisk
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "The disk of node a:1 takes 910ms to sync"
              description: "Groups remain available and commit at the speed of the second fastest of their three disks."
              runbook_url: docs/operate/monitoring.md#caucusslowdisk
  - interval: 15s
    input_series:
      - series: 'caucus_raft_log_sync_seconds_bucket{job="caucus",instance="a:1",le="0.1"}'
        values: "0+100x90"
      - series: 'caucus_raft_log_sync_seconds_bucket{job="caucus",instance="a:1",le="1"}'
        values: "0+100x90"
      - series: 'caucus_raft_log_sync_seconds_bucket{job="caucus",instance="a:1",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowDisk
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_engine_free_bytes{job="caucus",instance="a:1"}'
        values: "1000000-10000x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusDiskFillsUp
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "The disk of node a:1 will be full within four hours"
              runbook_url: docs/operate/monitoring.md#caucusdiskfillsup
  - interval: 15s
    input_series:
      - series: 'caucus_engine_free_bytes{job="caucus",instance="a:1"}'
        values: "1000000-1x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusDiskFillsUp
        exp_alerts: []
  # a:1 has no retention, b:1 has little free space, and c:1 has neither problem.
  - interval: 1m
    input_series:
      - series: 'caucus_engine_history_bytes{job="caucus",instance="a:1"}'
        values: "1073741824x20"
      - series: 'caucus_engine_live_bytes{job="caucus",instance="a:1"}'
        values: "1000x20"
      - series: 'caucus_engine_free_bytes{job="caucus",instance="a:1"}'
        values: "1000000000000x20"
      - series: 'caucus_engine_reserve_bytes{job="caucus",instance="a:1"}'
        values: "1000x20"
      - series: 'caucus_node_history_retention{job="caucus",instance="a:1"}'
        values: "0x20"
      - series: 'caucus_engine_history_bytes{job="caucus",instance="b:1"}'
        values: "1073741824x20"
      - series: 'caucus_engine_live_bytes{job="caucus",instance="b:1"}'
        values: "1000x20"
      - series: 'caucus_engine_free_bytes{job="caucus",instance="b:1"}'
        values: "1000000000x20"
      - series: 'caucus_engine_reserve_bytes{job="caucus",instance="b:1"}'
        values: "1000x20"
      - series: 'caucus_node_history_retention{job="caucus",instance="b:1"}'
        values: "1x20"
      - series: 'caucus_engine_history_bytes{job="caucus",instance="c:1"}'
        values: "1073741824x20"
      - series: 'caucus_engine_live_bytes{job="caucus",instance="c:1"}'
        values: "1000x20"
      - series: 'caucus_engine_free_bytes{job="caucus",instance="c:1"}'
        values: "1000000000000x20"
      - series: 'caucus_engine_reserve_bytes{job="caucus",instance="c:1"}'
        values: "1000x20"
      - series: 'caucus_node_history_retention{job="caucus",instance="c:1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusHistoryLarge
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "History takes 1GiB on node a:1"
              runbook_url: docs/operate/monitoring.md#caucushistorylarge
          - exp_labels:
              severity: warning
              job: caucus
              instance: b:1
            exp_annotations:
              summary: "History takes 1GiB on node b:1"
              runbook_url: docs/operate/monitoring.md#caucushistorylarge
  - interval: 15s
    input_series:
      - series: 'caucus_engine_stopped_writes{job="caucus",instance="a:1"}'
        values: "1x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: CaucusWritesHeldUp
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "Writes on node a:1 are stalled"
              description: "The disk cannot keep up with the write rate."
              runbook_url: docs/operate/monitoring.md#caucuswritesheldup
  - interval: 15s
    input_series:
      - series: 'caucus_engine_stopped_writes{job="caucus",instance="a:1"}'
        values: "0x20"
    alert_rule_test:
      - eval_time: 3m
        alertname: CaucusWritesHeldUp
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_raft_leader_changes_total{job="caucus",instance="a:1"}'
        values: "0+10x90"
      - series: 'caucus_raft_replicas{job="caucus",instance="a:1"}'
        values: "4x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusLeadersChange
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "Groups on node a:1 change leaders frequently"
              runbook_url: docs/operate/monitoring.md#caucusleaderschange
  - interval: 15s
    input_series:
      - series: 'caucus_raft_leader_changes_total{job="caucus",instance="a:1"}'
        values: "3x90"
      - series: 'caucus_raft_replicas{job="caucus",instance="a:1"}'
        values: "4x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusLeadersChange
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_placement_changing_groups{job="caucus",instance="a:1"}'
        values: "2x300"
    alert_rule_test:
      - eval_time: 70m
        alertname: CaucusReplicasMissing
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "Membership changes have been in progress for an hour"
              runbook_url: docs/operate/monitoring.md#caucusreplicasmissing
  - interval: 15s
    input_series:
      - series: 'caucus_placement_changing_groups{job="caucus",instance="a:1"}'
        values: "0x300"
    alert_rule_test:
      - eval_time: 70m
        alertname: CaucusReplicasMissing
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'process_open_fds{job="caucus",instance="a:1"}'
        values: "900x90"
      - series: 'process_max_fds{job="caucus",instance="a:1"}'
        values: "1000x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusFewFileDescriptors
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
            exp_annotations:
              summary: "Node a:1 has few file descriptors left"
              description: "A node without free file descriptors cannot accept connections."
              runbook_url: docs/operate/monitoring.md#caucusfewfiledescriptors
  - interval: 15s
    input_series:
      - series: 'process_open_fds{job="caucus",instance="a:1"}'
        values: "100x90"
      - series: 'process_max_fds{job="caucus",instance="a:1"}'
        values: "1000x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusFewFileDescriptors
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_node_time_seconds{job="caucus",instance="a:1"}'
        values: "0+15x90"
      - series: 'caucus_node_time_seconds{job="caucus",instance="b:1"}'
        values: "60+15x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusClocksDiffer
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The clocks of two nodes are 1m 0s apart"
              description: "Revision times and the retention of topic messages depend on the clocks."
              runbook_url: docs/operate/monitoring.md#caucusclocksdiffer
  - interval: 15s
    input_series:
      - series: 'caucus_node_time_seconds{job="caucus",instance="a:1"}'
        values: "0+15x90"
      - series: 'caucus_node_time_seconds{job="caucus",instance="b:1"}'
        values: "0.2+15x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusClocksDiffer
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_tls_certificate_expires_seconds{job="caucus",instance="a:1",port="client"}'
        values: "865200x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusCertificateExpires
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: a:1
              port: client
            exp_annotations:
              summary: "The certificate of the client port of node a:1 expires in 10d 0h 0m 0s"
              description: "Connections to that port will fail once the certificate has expired."
              runbook_url: docs/operate/monitoring.md#caucuscertificateexpires
  - interval: 15s
    input_series:
      - series: 'caucus_tls_certificate_expires_seconds{job="caucus",instance="a:1",port="client"}'
        values: "2592000x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusCertificateExpires
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_backup_success_time_seconds{job="caucus",instance="a:1"}'
        values: "1x150"
      - series: 'caucus_backup_success_time_seconds{job="caucus",instance="b:1"}'
        values: "0x150"
      - series: 'caucus_backup_interval_seconds{job="caucus",instance="b:1"}'
        values: "300x150"
    alert_rule_test:
      - eval_time: 30m
        alertname: CaucusBackupIsLate
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The last backup is 29m 59s old"
              runbook_url: docs/operate/monitoring.md#caucusbackupislate
  - interval: 15s
    input_series:
      - series: 'caucus_backup_success_time_seconds{job="caucus",instance="a:1"}'
        values: "0+15x150"
      - series: 'caucus_backup_interval_seconds{job="caucus",instance="a:1"}'
        values: "300x150"
    alert_rule_test:
      - eval_time: 30m
        alertname: CaucusBackupIsLate
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_status{job="caucus",status="unavailable",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusClusterUnavailable
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusClusterUnavailable
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "The cluster is unavailable: some requests are failing"
              runbook_url: docs/operate/monitoring.md#caucusclusterunavailable
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_status{job="caucus",status="degraded",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusClusterDegraded
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusClusterDegraded
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The cluster has been degraded for ten minutes"
              runbook_url: docs/operate/monitoring.md#caucusclusterdegraded
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="disk_full",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusDiskFull
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusDiskFull
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "The disk of a node is full"
              runbook_url: docs/operate/monitoring.md#caucusdiskfull
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="corruption",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusStoreCorrupt
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusStoreCorrupt
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "The store of a node is corrupt"
              runbook_url: docs/operate/monitoring.md#caucusstorecorrupt
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="writes_lost",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusWritesLost
        exp_alerts: []
      - eval_time: 16m
        alertname: CaucusWritesLost
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "A group has lost acknowledged writes"
              runbook_url: docs/operate/monitoring.md#caucuswriteslost
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="replicas_differ",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusReplicasDiffer
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusReplicasDiffer
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "The replicas of a group store different data"
              runbook_url: docs/operate/monitoring.md#caucusreplicasdiffer
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="backup_failing",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusBackupFails
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusBackupFails
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "Scheduled backups are failing"
              runbook_url: docs/operate/monitoring.md#caucusbackupfails
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="connection_limit",instance="a:1"}'
        values: "0x60 1x50 0 1x10"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusConnectionLimit
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusConnectionLimit
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "A node has reached its connection limit"
              runbook_url: docs/operate/monitoring.md#caucusconnectionlimit
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="idempotency_limit",instance="a:1"}'
        values: "0x60 1x50 0 1x10"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusIdempotencyLimit
        exp_alerts: []
      - eval_time: 17m
        alertname: CaucusIdempotencyLimit
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "A group is close to its limit on idempotency keys"
              runbook_url: docs/operate/monitoring.md#caucusidempotencylimit
  # The problem disappears briefly when its checks get a new owner.
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="checks_impaired",instance="a:1"}'
        values: "0x3 1 0x15 1x4 0 1x20"
    alert_rule_test:
      - eval_time: 4m
        alertname: CaucusHealthChecksImpaired
        exp_alerts: []
      - eval_time: 8m
        alertname: CaucusHealthChecksImpaired
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The health checks of service instances are impaired"
              runbook_url: docs/operate/monitoring.md#caucushealthchecksimpaired
  # Node b catches up quickly, and an outage explains the lag of node c.
  - interval: 15s
    input_series:
      - series: 'caucus_router_watch_lag_seconds{job="caucus",instance="a:1"}'
        values: "9x60 15+15x10 0x10"
      - series: 'caucus_router_watch_lag_seconds{job="caucus",instance="b:1"}'
        values: "0x66 15 30 0x10"
      - series: 'caucus_router_watch_lag_seconds{job="caucus",instance="c:1"}'
        values: "0+15x80"
      - series: 'caucus_cluster_status{job="caucus",status="unavailable",instance="a:1"}'
        values: "0x80"
      - series: 'caucus_cluster_status{job="caucus",status="unavailable",instance="c:1"}'
        values: "1x80"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusWatchesLag
        exp_alerts: []
      - eval_time: 17m
        alertname: CaucusWatchesLag
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: "a:1"
            exp_annotations:
              summary: "Watches on a:1 are behind"
              runbook_url: docs/operate/monitoring.md#caucuswatcheslag
      - eval_time: 19m
        alertname: CaucusWatchesLag
        exp_alerts: []
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",kind="holds_overridden",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusHoldsOverridden
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusHoldsOverridden
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "A nearly full disk overrides history holds"
              runbook_url: docs/operate/monitoring.md#caucusholdsoverridden
  - interval: 15s
    input_series:
      - series: 'caucus_history_holds_lost_total{job="caucus",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 14m
        alertname: CaucusHoldLost
        exp_alerts: []
      - eval_time: 29m
        alertname: CaucusHoldLost
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "A history hold has expired or is broken"
              runbook_url: docs/operate/monitoring.md#caucusholdlost
  - interval: 15s
    input_series:
      - series: 'caucus_follow_lag_seconds{job="caucus",instance="a:1"}'
        values: "0.1x60 45x60"
    alert_rule_test:
      - eval_time: 16m
        alertname: CaucusFollowerLags
        exp_alerts: []
      - eval_time: 21m
        alertname: CaucusFollowerLags
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The follower is more than 30 s behind its source"
              runbook_url: docs/operate/monitoring.md#caucusfollowerlags
  - interval: 15s
    input_series:
      - series: 'caucus_follow_problems{job="caucus",instance="a:1"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 16m
        alertname: CaucusFollowerFails
        exp_alerts: []
      - eval_time: 21m
        alertname: CaucusFollowerFails
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "Follower mode has a problem"
              runbook_url: docs/operate/monitoring.md#caucusfollowerfails
  - interval: 15s
    input_series:
      - series: 'caucus_follow_phases{job="caucus",instance="a:1",phase="aborting"}'
        values: "0x60 1x60"
      - series: 'caucus_follow_phases{job="caucus",instance="a:1",phase="following"}'
        values: "1x60 0x60"
    alert_rule_test:
      - eval_time: 16m
        alertname: CaucusPromotionStuck
        exp_alerts: []
      - eval_time: 18m
        alertname: CaucusPromotionStuck
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "A promotion has not finished, and writes may fail"
              runbook_url: docs/operate/monitoring.md#caucuspromotionstuck
  # The copy of idempotency records advances for 15 minutes on one node, and then stalls.
  - interval: 15s
    input_series:
      - series: 'caucus_follow_phases{job="caucus",instance="a:1",phase="promoting"}'
        values: "1x120"
      - series: 'caucus_follow_phases{job="caucus",instance="b:1",phase="promoting"}'
        values: "1x120"
      - series: 'caucus_follow_idempotency_records_total{job="caucus",instance="a:1"}'
        values: "0+4000x60 240000x60"
      - series: 'caucus_follow_idempotency_records_total{job="caucus",instance="b:1"}'
        values: "0x120"
    alert_rule_test:
      - eval_time: 17m
        alertname: CaucusPromotionStuck
        exp_alerts: []
      - eval_time: 19m
        alertname: CaucusPromotionStuck
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "A promotion has not finished, and writes may fail"
              runbook_url: docs/operate/monitoring.md#caucuspromotionstuck
  - interval: 15s
    input_series:
      - series: 'caucus_cluster_problems{job="caucus",instance="a:1",kind="follower_stopped"}'
        values: "0x60 1x60"
      - series: 'caucus_cluster_problems{job="caucus",instance="a:1",kind="follower_diverged"}'
        values: "0x60 1x60"
      - series: 'caucus_cluster_problems{job="caucus",instance="a:1",kind="primary_deposed"}'
        values: "0x60 1x60"
      - series: 'caucus_cluster_problems{job="caucus",instance="a:1",kind="follower_copying"}'
        values: "0x60 1x60"
    alert_rule_test:
      - eval_time: 16m
        alertname: CaucusClusterOutdated
        exp_alerts: []
      - eval_time: 18m
        alertname: CaucusClusterOutdated
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              kind: follower_stopped
            exp_annotations:
              summary: "The cluster neither accepts nor copies writes: follower_stopped"
              runbook_url: docs/operate/monitoring.md#caucusclusteroutdated
          - exp_labels:
              severity: warning
              job: caucus
              kind: follower_diverged
            exp_annotations:
              summary: "The cluster neither accepts nor copies writes: follower_diverged"
              runbook_url: docs/operate/monitoring.md#caucusclusteroutdated
          - exp_labels:
              severity: warning
              job: caucus
              kind: primary_deposed
            exp_annotations:
              summary: "The cluster neither accepts nor copies writes: primary_deposed"
              runbook_url: docs/operate/monitoring.md#caucusclusteroutdated
  # gRPC fails with HTTP status 200.
  - interval: 15s
    input_series:
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",route="grpc",code="200"}'
        values: "0+100x90"
      - series: 'caucus_etcd_requests_total{job="caucus",instance="a:1",call="Put",code="Ok"}'
        values: "0+90x90"
      - series: 'caucus_etcd_requests_total{job="caucus",instance="a:1",call="Put",code="Unavailable"}'
        values: "0+10x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusRequestsFail
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "10% of all requests are failing"
              description: "Server errors of the HTTP API, etcd's API and ZooKeeper's protocol."
              runbook_url: docs/operate/monitoring.md#caucusrequestsfail
  # A failed ZooKeeper request appears as a lost connection.
  - interval: 15s
    input_series:
      - series: 'caucus_zookeeper_requests_total{job="caucus",instance="a:1",operation="setData",result="done"}'
        values: "0+90x90"
      - series: 'caucus_zookeeper_server_errors_total{job="caucus",instance="a:1"}'
        values: "0+10x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusRequestsFail
        exp_alerts:
          - exp_labels:
              severity: critical
              job: caucus
            exp_annotations:
              summary: "10% of all requests are failing"
              description: "Server errors of the HTTP API, etcd's API and ZooKeeper's protocol."
              runbook_url: docs/operate/monitoring.md#caucusrequestsfail
  # A missing znode, an abandoned wait and a failed probe are not server errors.
  - interval: 15s
    input_series:
      - series: 'caucus_zookeeper_requests_total{job="caucus",instance="a:1",operation="exists",result="failed"}'
        values: "0+50x90"
      - series: 'caucus_etcd_requests_total{job="caucus",instance="a:1",call="Lock",code="Cancelled"}'
        values: "0+50x90"
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",route="/readyz",code="503"}'
        values: "0+50x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusRequestsFail
        exp_alerts: []
  # An abandoned write is a failure, unlike an abandoned wait for a lock.
  - interval: 15s
    input_series:
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",route="/v1/kv/{key}",code="499"}'
        values: "0+15x90"
      - series: 'caucus_http_requests_total{job="caucus",instance="a:1",route="/v1/locks",code="499"}'
        values: "0+15x90"
    promql_expr_test:
      - eval_time: 20m
        expr: job:caucus_failed_requests:ratio_rate5m
        exp_samples:
          - labels: 'job:caucus_failed_requests:ratio_rate5m{job="caucus"}'
            value: 0.5
  # A drained node, whose cluster map is then outdated.
  - interval: 15s
    input_series:
      - series: 'caucus_raft_leader_changes_total{job="caucus",instance="a:1"}'
        values: "0x20 30x280"
      - series: 'caucus_raft_replicas{job="caucus",instance="a:1"}'
        values: "30x20 0x280"
      - series: 'caucus_placement_changing_groups{job="caucus",instance="a:1"}'
        values: "1x300"
      - series: 'caucus_router_map_epoch{job="caucus",instance="a:1"}'
        values: "8x300"
      - series: 'caucus_router_map_epoch{job="caucus",instance="b:1"}'
        values: "9x300"
    alert_rule_test:
      - eval_time: 13m
        alertname: CaucusLeadersChange
        exp_alerts: []
      - eval_time: 70m
        alertname: CaucusReplicasMissing
        exp_alerts: []
  # Slow etcd calls.
  - interval: 15s
    input_series:
      - series: 'caucus_etcd_request_duration_seconds_bucket{job="caucus",instance="a:1",call="Range",le="0.1"}'
        values: "0+90x90"
      - series: 'caucus_etcd_request_duration_seconds_bucket{job="caucus",instance="a:1",call="Range",le="1"}'
        values: "0+100x90"
      - series: 'caucus_etcd_request_duration_seconds_bucket{job="caucus",instance="a:1",call="Range",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowRequests
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The p99 request latency is 910ms"
              runbook_url: docs/operate/monitoring.md#caucusslowrequests
  # Slow ZooKeeper requests.
  - interval: 15s
    input_series:
      - series: 'caucus_zookeeper_request_duration_seconds_bucket{job="caucus",instance="a:1",operation="getData",le="0.1"}'
        values: "0+90x90"
      - series: 'caucus_zookeeper_request_duration_seconds_bucket{job="caucus",instance="a:1",operation="getData",le="1"}'
        values: "0+100x90"
      - series: 'caucus_zookeeper_request_duration_seconds_bucket{job="caucus",instance="a:1",operation="getData",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowRequests
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
            exp_annotations:
              summary: "The p99 request latency is 910ms"
              runbook_url: docs/operate/monitoring.md#caucusslowrequests
  # Waiting for a lock is not slow.
  - interval: 15s
    input_series:
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="0.1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/kv",le="+Inf"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/locks",le="0.1"}'
        values: "0+0x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/locks",le="1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="/v1/locks",le="+Inf"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="grpc",le="0.1"}'
        values: "0+0x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="grpc",le="1"}'
        values: "0+100x90"
      - series: 'caucus_http_request_duration_seconds_bucket{job="caucus",instance="a:1",route="grpc",le="+Inf"}'
        values: "0+100x90"
      - series: 'caucus_etcd_request_duration_seconds_bucket{job="caucus",instance="a:1",call="Lock",le="0.1"}'
        values: "0+0x90"
      - series: 'caucus_etcd_request_duration_seconds_bucket{job="caucus",instance="a:1",call="Lock",le="1"}'
        values: "0+100x90"
      - series: 'caucus_etcd_request_duration_seconds_bucket{job="caucus",instance="a:1",call="Lock",le="+Inf"}'
        values: "0+100x90"
    alert_rule_test:
      - eval_time: 20m
        alertname: CaucusSlowRequests
        exp_alerts: []
  - interval: 1m
    input_series:
      - series: 'caucus_node_task_failures_total{job="caucus",instance="a:1",task="znode_expiry"}'
        values: "0+1x40"
      - series: 'caucus_node_task_failures_total{job="caucus",instance="a:1",task="oracle"}'
        values: "0x10 50x30"
      - series: 'caucus_cluster_status{job="caucus",instance="a:1",status="healthy"}'
        values: "1x32 0x8"
    alert_rule_test:
      - eval_time: 30m
        alertname: CaucusTaskFailing
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: "a:1"
              task: znode_expiry
            exp_annotations:
              summary: "Task znode_expiry keeps failing on node a:1"
              runbook_url: docs/operate/monitoring.md#caucustaskfailing
      - eval_time: 38m
        alertname: CaucusTaskFailing
        exp_alerts: []
  - interval: 30s
    input_series:
      - series: 'caucus_overload_shed_requests_total{job="caucus",instance="refusing:1",queue="admission",cause="delay"}'
        values: "0+100x20 2000x10"
      - series: 'caucus_cluster_status{job="caucus",instance="refusing:1",status="unavailable"}'
        values: "0x30"
      - series: 'caucus_overload_queue_delay_seconds_count{job="caucus",instance="slow:1",queue="read"}'
        values: "0+1000x30"
      - series: 'caucus_overload_queue_delay_seconds_bucket{job="caucus",instance="slow:1",queue="read",le="0.5"}'
        values: "0+900x20 19000+1000x9"
      - series: 'caucus_overload_queue_delay_seconds_count{job="caucus",instance="fast:1",queue="read"}'
        values: "0+1000x30"
      - series: 'caucus_overload_queue_delay_seconds_bucket{job="caucus",instance="fast:1",queue="read",le="0.5"}'
        values: "0+999x30"
      - series: 'caucus_overload_shed_requests_total{job="caucus",instance="burst:1",queue="admission",cause="delay"}'
        values: "0x14 90000x15"
      - series: 'caucus_overload_shed_requests_total{job="caucus",instance="cancelling:1",queue="read",cause="abandoned"}'
        values: "0+100x30"
      - series: 'caucus_overload_shed_requests_total{job="caucus",instance="outage:1",queue="read",cause="expired"}'
        values: "0+100x30"
      - series: 'caucus_cluster_status{job="caucus",instance="outage:1",status="unavailable"}'
        values: "1x30"
    alert_rule_test:
      - eval_time: 8m
        alertname: CaucusOverloaded
        exp_alerts:
          - exp_labels:
              severity: warning
              job: caucus
              instance: refusing:1
              queue: admission
            exp_annotations:
              summary: "The admission queue of node refusing:1 delays or sheds requests"
              runbook_url: docs/operate/monitoring.md#caucusoverloaded
          - exp_labels:
              severity: warning
              job: caucus
              instance: slow:1
              queue: read
            exp_annotations:
              summary: "The read queue of node slow:1 delays or sheds requests"
              runbook_url: docs/operate/monitoring.md#caucusoverloaded
      - eval_time: 13m
        alertname: CaucusOverloaded
        exp_alerts: []
