global: {scrape_interval: 5s, evaluation_interval: 5s}
rule_files: [rules.yaml]
alerting:
  alertmanagers:
    - static_configs: [{targets: ["alertmanager:9093"]}]
scrape_configs:
  # The rules and the dashboard treat one job as one cluster, and expect a name that begins with `pilothouse`.
  - job_name: pilothouse
    scheme: https
    tls_config: {ca_file: /keys/ca-controllers.pem}
    static_configs: [{targets: ["controller-1:7004", "controller-2:7004", "controller-3:7004"]}]
