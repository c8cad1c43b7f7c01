# Three cluster nodes on one machine. They form the cluster at their first start.
name: caxton

x-members: &members --join=node-1:7946,node-2:7946,node-3:7946

x-mounts:
  - &certs certs:/etc/caxton/certs:ro
  - &settings ./config.yaml:/etc/caxton/config.yaml:ro

x-node: &node
  image: &image ${BOWLINE_IMAGE:-bowline}:${BOWLINE_VERSION:-0.6.0}
  entrypoint: [caxton]
  environment:
    CAXTON_DATA_DIR: /var/lib/bowline
    # With TRUST_PROXY_HEADERS=true, this trusts a proxy on this machine, whose requests come from the bridge's gateway.
    TRUST_PROXY_GATEWAY: ${TRUST_PROXY_GATEWAY:-true}
  depends_on:
    authority: { condition: service_completed_successfully }
  restart: unless-stopped
  stop_grace_period: 60s
  healthcheck:
    test: [CMD, curl, --fail, --silent, --max-time, "3", "http://127.0.0.1:8080/ready"]
    interval: 5s
    start_period: 30s

services:
  authority:
    image: *image
    entrypoint: [sh, -c, "test -f ca.crt || caxton security init-ca --output ."]
    # A new volume gets the owner of the folder on which it is first mounted.
    volumes: ["certs:/var/lib/bowline"]
  node-1:
    <<: *node
    command: [server, start, --node-id=node-1, "--advertise-addr=node-1:7946", *members]
    ports: ["127.0.0.1:8081:8080"]
    volumes: ["node-1:/var/lib/bowline", "backups-1:/var/backups/bowline", *certs, *settings]
  node-2:
    <<: *node
    command: [server, start, --node-id=node-2, "--advertise-addr=node-2:7946", *members]
    ports: ["127.0.0.1:8082:8080"]
    volumes: ["node-2:/var/lib/bowline", "backups-2:/var/backups/bowline", *certs, *settings]
  node-3:
    <<: *node
    command: [server, start, --node-id=node-3, "--advertise-addr=node-3:7946", *members]
    ports: ["127.0.0.1:8083:8080"]
    volumes: ["node-3:/var/lib/bowline", "backups-3:/var/backups/bowline", *certs, *settings]

volumes:
  certs: {}
  node-1: {}
  node-2: {}
  node-3: {}
  backups-1: {}
  backups-2: {}
  backups-3: {}
