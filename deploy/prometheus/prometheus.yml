# Scrapes the three nodes that `deploy/local/run` starts. Replace the targets with your own nodes.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml
  - alerts.yml

scrape_configs:
  # The rules depend on this job name.
  - job_name: caucus
    static_configs:
      - targets:
          - localhost:7400
          - localhost:7410
          - localhost:7420
