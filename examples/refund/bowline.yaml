# The agent `support` can request a refund. Once an order's refunds of 7 days exceed 100, a person with the role FINANCE must approve.
actions:
  - name: refund
    description: Refunds an order. Above 100 in total for one order, it waits for a person's approval.
    action_type: rest
    secrets: {key: "${PAY_KEY}"} # Encrypted, and shown to nobody.
    config:
      url: "${PAY_URL}/refunds"
      headers: {Authorization: "Bearer {{ secrets.key }}"}
    input_schema:
      type: object
      required: [order, amount]
      additionalProperties: false
      properties: {order: {type: string, pattern: "^[a-z0-9-]+$"}, amount: {type: number, exclusiveMinimum: 0}}
    idempotent: true # The receiver deduplicates by Idempotency-Key.
    approval: {role: FINANCE, when: {total: amount, per: [order], within: 7d, op: gt, value: 100}}
    callers: ["client:support"]
