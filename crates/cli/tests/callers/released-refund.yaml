# Any agent can request a refund. Above 100, a person with the role FINANCE must approve it.
actions:
  - name: refund
    description: Refunds an order. Amounts above 100 wait for a person's approval.
    action_type: rest
    secrets: {key: "${PAY_KEY}"}
    config: {url: "${PAY_URL}/refunds", headers: {Authorization: "Bearer {{ secrets.key }}"}}
    input_schema:
      type: object
      required: [order, amount]
      additionalProperties: false
      properties: {order: {type: string}, amount: {type: number, exclusiveMinimum: 0}}
    idempotent: true # The receiver deduplicates by Idempotency-Key.
    approval: {workflow: Refund, when: {field: amount, op: gt, value: 100}}
    callers: ["client:*"] # Any write key. Use client:AGENT_ID to permit one agent.

workflows:
  - name: Refund
    states:
      - {id: 0, name: Draft, isInitial: true}
      - {id: 1, name: Review}
      - {id: 10, name: Approved, isTerminal: true, outcome: approved}
      - {id: 11, name: Rejected, isTerminal: true, outcome: rejected}
    transitions:
      - {fromState: 0, toState: 1, name: Submit, requiredRoles: [MACHINE]} # The node takes this step.
      - {fromState: 1, toState: 10, name: Approve, requiredRoles: [FINANCE]}
      - {fromState: 1, toState: 11, name: Reject, requiredRoles: [FINANCE]}
