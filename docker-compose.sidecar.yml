# A Casper sidecar, and approvals over it, beside the other services:
# `docker compose -f docker-compose.yml -f docker-compose.sidecar.yml up -d`.
# `NODE_HOST` in `.env` names a node of the network; its ports 18101, 14101 and 28101 must be reachable from here.
services:
  casper-sidecar:
    image: ${BOWLINE_IMAGE:-bowline}:${BOWLINE_VERSION:-0.6.0}
    # The name under which the runbook asks for it.
    container_name: cewce-casper-sidecar
    entrypoint: ["/usr/bin/casper-sidecar"]
    command: ["--path-to-config", "/etc/casper-sidecar/config.toml"]
    environment:
      NODE_HOST: ${NODE_HOST:?name a node of the Casper network in .env}
    ports:
      - "${BOWLINE_BIND:-127.0.0.1}:7777:7777"
      - "${BOWLINE_BIND:-127.0.0.1}:18888:18888"
      - "${BOWLINE_BIND:-127.0.0.1}:18887:18887"
      - "${BOWLINE_BIND:-127.0.0.1}:19999:19999"
    volumes:
      - ./infrastructure/sidecar/sidecar-config.toml:/etc/casper-sidecar/config.toml:ro
      - sidecar-data:/data/sidecar
      - sidecar-backups:/var/backups/bowline
    restart: unless-stopped
    stop_grace_period: 40s
    healthcheck:
      test: ["CMD", "curl", "--fail", "--silent", "--max-time", "3", "http://127.0.0.1:18887/health"]
      interval: 10s
      timeout: 4s
      retries: 6
      start_period: 60s
    logging:
      driver: json-file
      options: { max-size: 100m, max-file: "3" }

  # Approvals at port 3001. They ask the sidecar first; `CASPER_NODE_URL` in `.env` names the JSON-RPC that stands in for it.
  backend:
    image: ${BOWLINE_IMAGE:-bowline}:${BOWLINE_VERSION:-0.6.0}
    # The name under which the runbook asks for it.
    container_name: cewce-backend
    command: ["serve", "--config", "/etc/bowline/runbook.yaml", "--role", "gateway"]
    env_file: .env
    environment:
      DATABASE_URL: postgres://postgres:${POSTGRES_PASSWORD:?run ./scripts/make-env.sh}@postgres:5432/erc8004_backend
      REDIS_URL: redis://redis:6379
      METRICS_IP_ALLOWLIST: ${METRICS_IP_ALLOWLIST:-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}
      TRUST_PROXY_GATEWAY: ${TRUST_PROXY_GATEWAY:-true}
      INDEXER_STATUS_URL: http://ponder-indexers:42069
      CASPER_CHAIN_NAME: ${CASPER_CHAIN_NAME:-casper-test}
      CASPER_SIDECAR_URL: http://casper-sidecar:7777/rpc
      CASPER_SIDECAR_SSE_URL: http://casper-sidecar:19999/events
      # Changed in the shell or in `.env`, they count from the next `up -d` on: a restarted container keeps its variables.
      CASPER_USE_SIDECAR: ${CASPER_USE_SIDECAR:-true}
      CASPER_SSE_ENABLED: ${CASPER_SSE_ENABLED:-true}
    ports:
      - "${BOWLINE_BIND:-127.0.0.1}:3001:3001"
    volumes:
      - backend-data:/var/lib/bowline
      - backups:/var/backups/bowline
    depends_on:
      postgres: { condition: service_healthy }
      redis: { condition: service_healthy }
    restart: unless-stopped
    stop_grace_period: 40s
    healthcheck:
      test: ["CMD", "curl", "--fail", "--silent", "--max-time", "3", "http://127.0.0.1:3001/ready"]
      interval: 5s
      timeout: 4s
      retries: 6
      start_period: 30s
    logging:
      driver: json-file
      options: { max-size: 50m, max-file: "5" }

volumes:
  backend-data:
  sidecar-backups:
  sidecar-data:
    name: cewce_sidecar_data
