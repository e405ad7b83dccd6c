apiVersion: 1
providers:
  - {name: Pilothouse, type: file, options: {path: /etc/grafana/provisioning/dashboards}}
