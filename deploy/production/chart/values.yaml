image:
  repository: bowline
  # Defaults to the chart's appVersion.
  tag: ""
  pullSecrets: []

# An existing Secret with DATABASE_URL, BOWLINE_SECRETS_KEY and BOOTSTRAP_ADMIN_API_KEY. Its other keys, such as
# AWS_ACCESS_KEY_ID, become environment variables too.
secretName: bowline
# An existing Secret with the ca.crt and ca.key of `caxton security init-ca`. It is mounted at /etc/bowline/certs.
authoritySecretName: bowline-ca

# Set exactly one of these.
backup:
  # s3://BUCKET/PREFIX
  destination: ""
  # An existing ReadWriteMany volume claim.
  claimName: ""

# Merged over files/bowline.yaml; see docs/reference/generated/settings.md.
settings: {}

storage:
  size: 20Gi
  className: ""

resources:
  requests: { cpu: "1", memory: 1Gi }
  limits: { memory: 4Gi }

# No two members share a value of this node label. Use topology.kubernetes.io/zone to survive the loss of a zone,
# or "" on a test cluster with fewer than three nodes.
topologyKey: kubernetes.io/hostname
nodeSelector: {}
tolerations: []
serviceAccountName: default

monitoring:
  # A PodMonitor and a PrometheusRule, which require the Prometheus Operator.
  enabled: true
  # The labels by which your Prometheus selects them.
  labels: {}
