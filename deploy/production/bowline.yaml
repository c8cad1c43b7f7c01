# The settings of every production member, for both Compose and Helm. Secrets come from the environment.
api:
  host: 0.0.0.0
log:
  format: json
line:
  commitments:
    auto: all
cluster:
  enabled: true
  bootstrap_expect: 3
  node: ${NODE_NAME}
  advertise_address: ${NODE_ADDRESS}
  ca_cert: /etc/bowline/certs/ca.crt
agents:
  enabled: true
approvals:
  enabled: true
chain:
  # Permanent after the first start.
  id: bowline
  # Transactions are free. To charge fees, raise this and set `genesis` before the first start.
  pool:
    price_min: 0
backup:
  interval_hours: 24
  keep: 14
