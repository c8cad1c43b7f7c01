# The whole system on one machine: `./scripts/make-env.sh`, then `docker compose up -d`.
#
# The services may be started in any order and as often as one likes: no container has a fixed name, and only the two
# that are asked from outside have a port. `docker compose up -d --scale action-workers=3` is safe.
name: bowline

x-bowline: &bowline
  image: ${BOWLINE_IMAGE:-bowline}:${BOWLINE_VERSION:-0.6.0}
  build:
    context: .
    args:
      VERSION: ${BOWLINE_VERSION:-0.6.0}
      BOWLINE_COMMIT: ${BOWLINE_COMMIT:-}
  env_file: .env
  environment: &environment
    # Inside, the servers are found by their services' names; `.env` has the addresses for this machine's own tools.
    DATABASE_URL: postgres://postgres:${POSTGRES_PASSWORD:?run ./scripts/make-env.sh}@postgres:5432/erc8004_backend
    REDIS_URL: redis://redis:6379
    # What comes through a published port comes from the bridge's network, not from this machine.
    METRICS_IP_ALLOWLIST: ${METRICS_IP_ALLOWLIST:-10.0.0.0/8,172.16.0.0/12,192.168.0.0/16}
    # With TRUST_PROXY_HEADERS=true, this trusts a proxy on this machine, whose requests come from the bridge's gateway.
    TRUST_PROXY_GATEWAY: ${TRUST_PROXY_GATEWAY:-true}
    # For `docker compose exec api-gateway bowline doctor`.
    INDEXER_STATUS_URL: http://ponder-indexers:42069
  restart: unless-stopped
  # A process that is asked to stop gets its 25 s to finish what it has begun.
  stop_grace_period: 40s
  healthcheck: &healthcheck
    test: ["CMD", "curl", "--fail", "--silent", "--max-time", "3", "http://127.0.0.1:8080/ready"]
    interval: 5s
    timeout: 4s
    retries: 6
    start_period: 30s
  logging:
    driver: json-file
    options: { max-size: 50m, max-file: "5" }

services:
  postgres:
    image: postgres:15-bookworm
    # Room for seven processes with DB_MAX_CONNECTIONS=50, and for people.
    command: ["postgres", "-c", "max_connections=400", "-c", "shared_buffers=256MB"]
    environment:
      POSTGRES_PASSWORD: ${POSTGRES_PASSWORD:?run ./scripts/make-env.sh}
      POSTGRES_DB: erc8004_backend
      POSTGRES_INITDB_ARGS: --encoding=UTF8
    ports:
      - "${BOWLINE_BIND:-127.0.0.1}:5432:5432"
    volumes:
      - postgres-data:/var/lib/postgresql/data
    shm_size: 256m
    restart: unless-stopped
    stop_grace_period: 60s
    healthcheck:
      test: ["CMD", "pg_isready", "-U", "postgres", "-d", "erc8004_backend"]
      interval: 2s
      timeout: 3s
      retries: 15
      start_period: 30s

  redis:
    image: redis:7.4-bookworm
    # No password: the port is this machine's alone. What Redis holds is a copy, PostgreSQL has the jobs.
    command: ["redis-server", "--appendonly", "yes", "--appendfsync", "everysec", "--maxmemory", "512mb", "--maxmemory-policy", "noeviction"]
    ports:
      - "${BOWLINE_BIND:-127.0.0.1}:6379:6379"
    volumes:
      - redis-data:/data
    restart: unless-stopped
    healthcheck:
      test: ["CMD", "redis-cli", "PING"]
      interval: 2s
      timeout: 3s
      retries: 15

  api-gateway:
    <<: *bowline
    command: ["serve", "--config", "/etc/bowline/runbook.yaml", "--role", "gateway"]
    ports:
      - "${BOWLINE_BIND:-127.0.0.1}:8080:8080"
    volumes:
      - gateway-data:/var/lib/bowline
      - &backups backups:/var/backups/bowline
    depends_on: &neighbours
      postgres: { condition: service_healthy }
      redis: { condition: service_healthy }

  event-processor:
    <<: *bowline
    command: ["serve", "--config", "/etc/bowline/runbook.yaml", "--role", "triggers"]
    tmpfs: &own-folder
      - /var/lib/bowline:uid=10001,gid=10001,mode=0700
    volumes: [*backups]
    depends_on: *neighbours

  action-workers:
    <<: *bowline
    command: ["serve", "--config", "/etc/bowline/runbook.yaml", "--role", "worker"]
    tmpfs: *own-folder
    volumes: [*backups]
    depends_on: *neighbours

  ponder-indexers:
    <<: *bowline
    command: ["serve", "--config", "/etc/bowline/runbook.yaml", "--role", "indexer"]
    ports:
      - "${BOWLINE_BIND:-127.0.0.1}:42069:42069"
    volumes:
      - indexer-data:/var/lib/bowline
      - *backups
    depends_on:
      postgres: { condition: service_healthy }
    healthcheck:
      <<: *healthcheck
      test: ["CMD", "curl", "--fail", "--silent", "--max-time", "3", "http://127.0.0.1:8080/ready"]

volumes:
  postgres-data:
  redis-data:
  gateway-data:
  indexer-data:
  backups:
