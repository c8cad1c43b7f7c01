# A development node with approvals, agents and a contract chain on its main port.
approvals:
  enabled: true
agents:
  enabled: true
chain:
  id: purchase
  faucet: 1000000000
  block_time_ms: 100
triggers:
  delivery:
    allow: [127.0.0.1] # Webhooks may reach this machine.
