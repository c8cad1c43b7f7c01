global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [alerts.yaml]
alerting:
  alertmanagers:
    # Add your Alertmanager as HOST:PORT. Without one, alerts appear only at http://127.0.0.1:9090/alerts.
    - static_configs: [{ targets: [] }]
scrape_configs:
  - job_name: bowline
    authorization: { credentials_file: /run/secrets/api-key }
    static_configs: [{ targets: ["bowline-1:8080", "bowline-2:8080", "bowline-3:8080"] }]
