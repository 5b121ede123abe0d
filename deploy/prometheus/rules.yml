groups:
  - name: caucus
    rules:
      # Client requests of all three protocols. etcd's calls are counted by their own metric, because gRPC fails with
      # HTTP status 200. Probes and scrapes are not client requests.
      - record: job:caucus_requests:rate5m
        expr: >-
          sum by (job) (
          label_replace(rate(caucus_http_requests_total{job="caucus",route!~"grpc|/v3|/healthz|/readyz|/metrics"}[5m]), "protocol", "http", "", "")
          or label_replace(rate(caucus_etcd_requests_total{job="caucus"}[5m]), "protocol", "etcd", "", "")
          or label_replace(rate(caucus_zookeeper_requests_total{job="caucus"}[5m]), "protocol", "zookeeper", "", "")
          or label_replace(rate(caucus_zookeeper_server_errors_total{job="caucus"}[5m]), "protocol", "zookeeper", "", ""))
      # Requests that failed through no fault of the client. A cancelled call has usually reached its client's deadline,
      # except for the calls that wait on purpose.
      - record: job:caucus_failed_requests:ratio_rate5m
        expr: >-
          (sum by (job) (
          label_replace(rate(caucus_http_requests_total{job="caucus",route!~"grpc|/v3|/healthz|/readyz|/metrics",code=~"5.."}[5m]), "protocol", "http", "", "")
          or label_replace(rate(caucus_etcd_requests_total{job="caucus",code=~"Unavailable|Internal|DataLoss|ResourceExhausted"}[5m]), "protocol", "etcd", "", "")
          or label_replace(rate(caucus_etcd_requests_total{job="caucus",code=~"Cancelled|DeadlineExceeded",call!~"Lock|Campaign"}[5m]), "protocol", "etcd", "", "")
          or label_replace(rate(caucus_zookeeper_server_errors_total{job="caucus"}[5m]), "protocol", "zookeeper", "", ""))
          or 0 * job:caucus_requests:rate5m) / job:caucus_requests:rate5m
      # Only requests that never wait on purpose: no locks, elections, long polls, watches or maintenance.
      - record: job:caucus_request_duration_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99, sum by (job, le) (
          label_replace(rate(caucus_http_request_duration_seconds_bucket{job="caucus",route=~"/v1/(kv.*|batch|txn|leases|counters)"}[5m]), "protocol", "http", "", "")
          or label_replace(rate(caucus_etcd_request_duration_seconds_bucket{job="caucus",call!~"Lock|Campaign|Compact|Defragment|Hash|HashKV"}[5m]), "protocol", "etcd", "", "")
          or label_replace(rate(caucus_zookeeper_request_duration_seconds_bucket{job="caucus"}[5m]), "protocol", "zookeeper", "", "")))
      # The same for HTTP alone.
      - record: job:caucus_http_requests:rate5m
        expr: sum by (job) (rate(caucus_http_requests_total{job="caucus"}[5m]))
      - record: job:caucus_http_failed_requests:ratio_rate5m
        expr: >-
          (sum by (job) (rate(caucus_http_requests_total{job="caucus",code=~"5.."}[5m]))
          or 0 * job:caucus_http_requests:rate5m) / job:caucus_http_requests:rate5m
      # Watches are excluded, because they stay open indefinitely.
      - record: job:caucus_http_request_duration_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99, sum by (job, le)
          (rate(caucus_http_request_duration_seconds_bucket{job="caucus",route!="/v1/watch"}[5m])))
      - record: instance:caucus_raft_log_sync_seconds:p99_rate5m
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le)
          (rate(caucus_raft_log_sync_seconds_bucket{job="caucus"}[5m])))
