# The production deployment: three identical members on an external, synchronously replicated PostgreSQL.
# docs/operations/deployment.md has the steps.
name: bowline-production

x-environment: &environment
  DATABASE_URL: ${DATABASE_URL:?set it in .env}
  BOWLINE_SECRETS_KEY: ${BOWLINE_SECRETS_KEY:?set it in .env}
  BOOTSTRAP_ADMIN_API_KEY: ${BOOTSTRAP_ADMIN_API_KEY:?set it in .env}
  # For commands run with `docker compose exec`.
  BOWLINE_API_KEY: ${BOOTSTRAP_ADMIN_API_KEY}
  BOWLINE_BACKUP_DESTINATION: ${BOWLINE_BACKUP_DESTINATION:-/var/backups/bowline}
  # With TRUST_PROXY_HEADERS=true, this trusts a proxy on this machine, whose requests come from the bridge's gateway.
  TRUST_PROXY_GATEWAY: ${TRUST_PROXY_GATEWAY:-true}

x-mounts:
  - &settings ./bowline.yaml:/etc/bowline/bowline.yaml:ro
  - &certs certs:/etc/bowline/certs:ro
  - &backups backups:/var/backups/bowline

x-member: &member
  image: &image ${BOWLINE_IMAGE:-bowline}:${BOWLINE_VERSION:-0.6.0}
  command: [serve, --config, /etc/bowline/bowline.yaml, "--join=bowline-1:7946,bowline-2:7946,bowline-3:7946"]
  env_file: .env
  depends_on:
    authority: { condition: service_completed_successfully }
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, curl, --fail, --silent, --max-time, "3", "http://127.0.0.1:8080/ready"]
    interval: 5s
    start_period: 60s
  logging:
    driver: json-file
    options: { max-size: 50m, max-file: "5" }

services:
  authority:
    image: *image
    entrypoint: [sh, -c, "test -f ca.crt || caxton security init-ca --output ."]
    # A new volume gets the owner of the folder on which it is first mounted.
    volumes: ["certs:/var/lib/bowline"]
  bowline-1:
    <<: *member
    environment: { <<: *environment, NODE_NAME: bowline-1, NODE_ADDRESS: "bowline-1:7946" }
    ports: ["${BOWLINE_BIND:-127.0.0.1}:8081:8080"]
    volumes: ["bowline-1:/var/lib/bowline", *settings, *certs, *backups]
  bowline-2:
    <<: *member
    environment: { <<: *environment, NODE_NAME: bowline-2, NODE_ADDRESS: "bowline-2:7946" }
    ports: ["${BOWLINE_BIND:-127.0.0.1}:8082:8080"]
    volumes: ["bowline-2:/var/lib/bowline", *settings, *certs, *backups]
  bowline-3:
    <<: *member
    environment: { <<: *environment, NODE_NAME: bowline-3, NODE_ADDRESS: "bowline-3:7946" }
    ports: ["${BOWLINE_BIND:-127.0.0.1}:8083:8080"]
    volumes: ["bowline-3:/var/lib/bowline", *settings, *certs, *backups]
  prometheus:
    image: prom/prometheus:v3.5.0
    restart: unless-stopped
    # It has no authentication, so it is published only to this machine.
    ports: ["127.0.0.1:9090:9090"]
    secrets: [api-key]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../../config/alerts.yaml:/etc/prometheus/alerts.yaml:ro
      - prometheus:/prometheus

secrets:
  api-key:
    environment: BOOTSTRAP_ADMIN_API_KEY

volumes:
  certs: {}
  backups: {}
  prometheus: {}
  bowline-1: {}
  bowline-2: {}
  bowline-3: {}
