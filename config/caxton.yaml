# A node that hosts agents: `caxton server start --config config/caxton.yaml`. The names are those of the original agent server. An unknown one is
# refused with the nearest name; `caxton config validate FILE` checks a file.
node:
  id: "node-1"
  data_dir: "/var/lib/caxton"

server:
  # Whoever reaches the address needs an API key; the administrator's is `admin.key` in the data folder.
  host: "127.0.0.1"
  port: 8080
  # Metrics, on this machine alone.
  metrics_port: 9090

runtime:
  max_agents: 10000
messaging:
  # A conversation is known for so long after its last message.
  conversation_ttl: "30m"

security:
  api:
    # tls: { enabled: true, cert: "/etc/caxton/certs/node.crt", key: "/etc/caxton/certs/node.key" }
    authentication:
      methods: [api_key, jwt]
    rate_limiting:
      enabled: true
      default_limit: "60000/min"
  agents:
    # With `true` an agent is deployed only with the signature of one of the keys in `deployers`.
    require_signed_deployment: false
    # deployers: ["…"]
    capability_enforcement: strict
    sandbox_enforcement: strict

backup:
  # Where `caxton backup create` puts a backup; also `{ bucket: NAME, region: REGION }`.
  destinations: ["/var/backups/caxton"]

# For a cluster, give each node its own `node.id`, set `security.cluster.mtls.ca_cert`, and see docs/runbooks/cluster.md.
cluster:
  enabled: false
