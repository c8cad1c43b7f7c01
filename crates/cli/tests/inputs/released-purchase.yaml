# An order starts an approval. Once it is approved, an agent calls a contract, and a webhook reports the call.
schemas:
  - event_type: order.created
    schema:
      type: object
      required: [amount, customer]
      properties:
        amount: {type: number}
        customer: {type: object, required: [country], properties: {country: {type: string}}}

workflows:
  - name: Purchase
    states:
      - {id: 0, name: Review, isInitial: true}
      - {id: 10, name: Approved, isTerminal: true, outcome: approved}
      - {id: 11, name: Rejected, isTerminal: true, outcome: rejected}
    transitions: # MACHINE is the role of API keys.
      - {fromState: 0, toState: 10, name: Approve, requiredRoles: [MACHINE]}
      - {fromState: 0, toState: 11, name: Reject, requiredRoles: [MACHINE]}

contracts:
  - name: acc://counter.acme
    module: ../../../../crates/chain/contracts/counter.wasm

agents:
  - name: buyer
    module: ../../../../crates/agents/modules/tool-caller.wasm
    manifest:
      actions:
        purchase: {action: call_contract, arguments: {contract: "acc://counter.acme", entry: increment}}

triggers:
  - name: review orders
    registry: line
    conditions:
      - {condition_type: event_type_equals, value: order.created}
      - {condition_type: field_match, field: customer.country, operator: eq, value: DE}
    actions:
      - action_type: start_approval
        config: {workflow: Purchase, title: "Order {{ entity_id }}", data: {amount: "{{ amount }}"}}

  - name: buy approved orders
    registry: line
    signed_by: node # Any client can append an event of this type.
    conditions:
      - {condition_type: event_type_equals, value: approval.approved}
      - {condition_type: field_match, field: workflowName, operator: eq, value: Purchase}
    actions:
      - action_type: send_to_agent
        config: {agent: buyer, content: {tool: purchase, arguments: {args: {amount: 1}}}}

  - name: report purchases
    registry: line
    signed_by: node
    conditions:
      - {condition_type: event_type_equals, value: contract.called}
      - {condition_type: field_match, field: contract, operator: eq, value: "acc://counter.acme"}
    actions:
      - action_type: rest
        config: {url: "${WEBHOOK_URL}", signing_secrets: ["${WEBHOOK_SECRET}"], record_outcome: true}
