# The agent `support` can request a refund. Above 100, a person with the role FINANCE must approve it.
actions:
  - name: refund
    description: Refunds an order. Amounts above 100 wait for a person's approval.
    action_type: rest
    secrets: {key: "${PAY_KEY}"} # Encrypted, and shown to nobody.
    config:
      url: "${PAY_URL}/refunds"
      headers: {Authorization: "Bearer {{ secrets.key }}"}
    input_schema:
      type: object
      required: [order, amount]
      additionalProperties: false
      properties: {order: {type: string}, amount: {type: number, exclusiveMinimum: 0}}
    idempotent: true # The receiver deduplicates by Idempotency-Key.
    approval: {role: FINANCE, when: {field: amount, op: gt, value: 100}}
    callers: ["client:support"]
