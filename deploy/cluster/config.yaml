# The settings of every node in compose.yaml.
server:
  host: 0.0.0.0
cluster:
  enabled: true
coordination:
  cluster:
    bind_addr: 0.0.0.0:7946
    bootstrap_expect: 3
security:
  cluster:
    mtls:
      enabled: true
      ca_cert: /etc/caxton/certs/ca.crt
