# A development node with approvals on its main port.
approvals:
  enabled: true
triggers:
  delivery:
    allow: [127.0.0.1] # Actions may reach this machine.
