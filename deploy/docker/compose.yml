# Three nodes, Prometheus and Grafana on one machine: docker compose -f deploy/docker/compose.yml up --build --wait
#
# The nodes listen on ports 7400, 7410 and 7420, Prometheus on 9090, and Grafana on 3000 (no login). The nodes require TLS and
# credentials. The holder of the cluster secret acts as root:
#
#   docker compose -f deploy/docker/compose.yml cp caucus-1:/var/lib/caucus-secret/cluster.secret .
#   caucus cluster status --secret cluster.secret --endpoints https://localhost:7400
name: caucus

x-node: &node
  image: caucus
  depends_on:
    init:
      condition: service_completed_successfully
  restart: unless-stopped
  # Shutdown takes at most 3 s for leadership transfers, 5 s for clients and 60 s for storage.
  stop_grace_period: 90s
  # Docker's default driver never rotates a log.
  logging:
    driver: local
  ulimits:
    nofile: 65536
  healthcheck:
    test: [CMD, caucus, ready]
    interval: 5s
    timeout: 10s
    start_period: 60s
    start_interval: 1s

x-settings: &settings
  CAUCUS_SECURITY_SECRET_FILE: /var/lib/caucus-secret/cluster.secret
  # Unset, unless the environment of `docker compose` sets it for a cluster that must stay open.
  CAUCUS_SECURITY_OPEN:
  # Plain HTTP for Prometheus.
  CAUCUS_LISTEN_PROBES: 0.0.0.0:7402
  # The nodes share one machine, so each sizes its caches for 1 GiB at most.
  CAUCUS_NODE_MEMORY_BYTES: "1073741824"
  # Replaced and deleted values stay readable for four hours.
  CAUCUS_HISTORY_KEEP_SECONDS: "14400"
  # A container whose volume was deleted joins under a new ID and replaces its former node.
  CAUCUS_CLUSTER_REJOIN_AFTER_DATA_LOSS: "true"
  # The command line in the container, for the health check and `docker compose exec`.
  CAUCUS_SECRET: /var/lib/caucus-secret/cluster.secret
  CAUCUS_ENDPOINTS: https://localhost:7400

services:
  # Writes the secret once. Each node records beside it that the cluster exists, so empty volumes do not start another one.
  init:
    image: caucus
    build:
      context: ../..
      dockerfile: deploy/docker/Dockerfile
    command: [init, caucus-1, caucus-2, caucus-3, --file=/var/lib/caucus-secret/cluster.secret, --keep-existing, --no-context]
    volumes: ["secret:/var/lib/caucus-secret"]

  caucus-1:
    <<: *node
    environment:
      <<: *settings
      CAUCUS_NODE_ID: "1"
    ports: ["127.0.0.1:7400:7400"]
    volumes: ["caucus-1:/var/lib/caucus", "secret:/var/lib/caucus-secret"]

  caucus-2:
    <<: *node
    environment:
      <<: *settings
      CAUCUS_NODE_ID: "2"
    ports: ["127.0.0.1:7410:7400"]
    volumes: ["caucus-2:/var/lib/caucus", "secret:/var/lib/caucus-secret"]

  caucus-3:
    <<: *node
    environment:
      <<: *settings
      CAUCUS_NODE_ID: "3"
    ports: ["127.0.0.1:7420:7400"]
    volumes: ["caucus-3:/var/lib/caucus", "secret:/var/lib/caucus-secret"]

  prometheus:
    image: prom/prometheus:v3.7.3
    restart: unless-stopped
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ../prometheus/rules.yml:/etc/prometheus/rules.yml:ro
      - ../prometheus/alerts.yml:/etc/prometheus/alerts.yml:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:13.2.3
    restart: unless-stopped
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_ANONYMOUS_ORG_ROLE: Admin
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
    ports: ["127.0.0.1:3000:3000"]
    volumes:
      - ./grafana.yml:/etc/grafana/provisioning/datasources/prometheus.yml:ro
      - ../grafana/provisioning/dashboards:/etc/grafana/provisioning/dashboards:ro
      - ../grafana/dashboards:/etc/grafana/dashboards/caucus:ro

volumes:
  secret:
  caucus-1:
  caucus-2:
  caucus-3:
  prometheus:
