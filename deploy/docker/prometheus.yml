# Scrapes the probe ports of the three nodes of `compose.yml`.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files:
  - rules.yml
  - alerts.yml

scrape_configs:
  - job_name: caucus
    static_configs:
      - targets:
          - caucus-1:7402
          - caucus-2:7402
          - caucus-3:7402
