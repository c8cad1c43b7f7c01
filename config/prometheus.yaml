# What to scrape, for a Prometheus in the network of docker-compose.yml. The exporters are the usual ones of their projects;
# alerts about what an exporter measures stay silent where it does not run.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - alerts.yaml
scrape_configs:
  - job_name: api-gateway
    static_configs: [{ targets: ["api-gateway:8080"] }]
  - job_name: event-processor
    dns_sd_configs: [{ names: [event-processor], type: A, port: 8080 }]
  - job_name: action-workers
    dns_sd_configs: [{ names: [action-workers], type: A, port: 8080 }]
  - job_name: ponder-indexers
    static_configs: [{ targets: ["ponder-indexers:8080"] }]
  - job_name: accumen
    static_configs: [{ targets: ["accumen:8081"] }]
  # Port 9090 of a node with agents is for its own machine alone.
  - job_name: caxton
    static_configs: [{ targets: ["caxton:8080"] }]
  - job_name: node
    static_configs: [{ targets: ["node-exporter:9100"] }]
  - job_name: postgres
    static_configs: [{ targets: ["postgres-exporter:9187"] }]
  - job_name: redis
    static_configs: [{ targets: ["redis-exporter:9121"] }]
