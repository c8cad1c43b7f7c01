# An order makes an agent request a payment. Once a person approves it, the node calls a contract, and a webhook reports the call.
schemas:
  - event_type: order.created
    schema:
      type: object
      required: [amount, customer]
      properties:
        amount: {type: integer, minimum: 1}
        customer: {type: object, required: [country], properties: {country: {type: string}}}

workflows:
  - name: Purchase
    states:
      - {id: 0, name: Draft, isInitial: true}
      - {id: 1, name: Review}
      - {id: 10, name: Approved, isTerminal: true, outcome: approved}
      - {id: 11, name: Rejected, isTerminal: true, outcome: rejected}
    transitions:
      - {fromState: 0, toState: 1, name: Submit, requiredRoles: [MACHINE]} # The node takes this step.
      - {fromState: 1, toState: 10, name: Approve, requiredRoles: [FINANCE]}
      - {fromState: 1, toState: 11, name: Reject, requiredRoles: [FINANCE]}

contracts:
  - name: acc://credits.acme
    module: ../../crates/chain/contracts/erc20.wasm
    # This makes the organization's account the owner, and only the owner can mint.
    init: {entry: init, args: {name: Credits, symbol: CRD, decimals: 0}}

settings:
  inline_contract_calls: false # Only named actions can use that account.

actions:
  - name: pay
    action_type: call_contract
    secrets: {}
    config: {contract: "acc://credits.acme", entry: mint, args: {to: "acc://supplier.acme", amount: "{{ amount }}"}}
    input_schema:
      type: object
      required: [order, amount]
      additionalProperties: false
      properties: {order: {type: string}, amount: {type: integer, minimum: 1}}
    approval: {workflow: Purchase}
    callers: ["agent:buyer"]

agents:
  - name: buyer
    module: ../../crates/agents/modules/tool-caller.wasm
    manifest:
      actions:
        purchase: {use: pay}

triggers:
  - name: buy orders
    registry: line
    conditions:
      - {condition_type: event_type_equals, value: order.created}
      - {condition_type: field_match, field: customer.country, operator: eq, value: DE}
    actions:
      - action_type: send_to_agent
        config: {agent: buyer, content: {tool: purchase, arguments: {order: "{{ entity_id }}", amount: "{{ amount }}"}}}

  - name: report purchases
    registry: line
    signed_by: node # Any client can append an event of this type.
    conditions:
      - {condition_type: event_type_equals, value: contract.called}
      - {condition_type: field_match, field: contract, operator: eq, value: "acc://credits.acme"}
    actions:
      - action_type: rest
        config: {url: "${WEBHOOK_URL}", signing_secrets: ["${WEBHOOK_SECRET}"], record_outcome: true}
