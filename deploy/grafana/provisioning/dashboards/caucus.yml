apiVersion: 1
providers:
  - name: caucus
    folder: Caucus
    type: file
    options:
      # The location of the `dashboards` directory.
      path: /etc/grafana/dashboards/caucus
