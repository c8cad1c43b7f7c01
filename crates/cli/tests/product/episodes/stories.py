"""Purchases from the order to the proof, with rejections, erasure and many approvals in a row."""

from itertools import pairwise

from deployment import check, until
from organization import action, agent, trigger

REQUESTS = "/approvals/api/v1/workflow-instances"
PASSWORD = "test-only-password"
APPROVE, REJECT = 10, 11
WORKFLOW = {
    "name": "Purchase",
    "states": [
        {"id": 0, "name": "Review", "isInitial": True},
        {"id": APPROVE, "name": "Approved", "isTerminal": True, "outcome": "approved"},
        {"id": REJECT, "name": "Rejected", "isTerminal": True, "outcome": "rejected"},
    ],
    "transitions": [
        {"fromState": 0, "toState": APPROVE, "name": "Approve", "requiredRoles": ["APPROVER", "MACHINE"]},
        {"fromState": 0, "toState": REJECT, "name": "Reject", "requiredRoles": ["APPROVER", "MACHINE"]},
    ],
}
REVIEWED = ["shop.order", "approval.started", "approval.transition"]
PAID = ["approval.approved", "agent.message_issued", "contract.signed", "contract.called", "ContractEvent"]


def review(event_type, amount):
    return trigger(event_type, event_type, action("start_approval", workflow="Purchase", title="Order", data=amount))


def sign_in(org, name="reviewer"):
    login = {"login": name, "password": PASSWORD}
    org.api("POST", "/approvals/api/v1/users", {**login, "name": "Reviewer", "roles": ["APPROVER"]})
    session = org.api("POST", "/approvals/api/v1/auth/login", {**login, "organizationId": org.id}, {"Accept": "*/*"})
    return {"Authorization": f"Bearer {session['data']['token']}"}


def decide(org, request_id, state, person):
    org.api("POST", f"{REQUESTS}/{request_id}/transition", {"toState": state}, person)


def steps(org, event_id, event_type):
    return [step for step in org.api("GET", f"stories/{event_id}")["steps"] if step["event_type"] == event_type]


def wait_for(org, event_id, event_type, index=0):
    def step():
        check(not org.deliveries("dead"), f"a step failed: {org.deliveries('dead')}")
        return steps(org, event_id, event_type)[index:]

    return until(event_type, step)[0]


def erase(org, event_id):
    stream = ["--tenant", org.id, "--store", org.source["store_id"]]
    org.site.cli("events", "erase", event_id, *stream, "--reason", "requested", "--yes")


def episode_purchases_are_proven_and_survive_erasure(org):
    org.deploy_contract()
    grant = {"action": "call_contract", "arguments": {"contract": org.contract, "entry": "increment"}}
    content = {"tool": "pay", "arguments": {"args": {"amount": "{{ data.amount }}"}}}
    buy = trigger("buy", "approval.approved", action("send_to_agent", agent="buyer", content=content), signed_by="node")
    triggers = [review("shop.order", {"amount": "{{ body.data.amount }}"}), buy]
    org.apply(workflows=[WORKFLOW], agents=[agent("buyer", "tool-caller", actions={"pay": grant})], triggers=triggers)
    person = sign_in(org)
    for state in org.random.sample([APPROVE, REJECT], 2):
        order = org.emit("order", amount=(amount := next(org.amounts)))
        yield
        decide(org, wait_for(org, order, "approval.started")["entity_id"], state, person)
        org.must_pay |= {amount} if state == APPROVE else set()
        yield
        story = REVIEWED + (PAID if state == APPROVE else ["approval.rejected"])
        last = wait_for(org, order, story[-1])["event_id"]
        check(set(org.paid()) == org.must_pay, f"{set(org.paid())} was paid, but {org.must_pay} was approved")
        org.cli("approvals", "rebuild")
        check(org.proven(order) == set(pairwise(story)), "the bundle differs from the story")
        erase(org, order)
        yield
        for subject in (order, last):
            check(org.proven(subject) == set(pairwise(story)), "erasure cut the story short")


# The agents of a SQLite cluster have no native actions.
def episode_alone_approving_again_after_a_restore_repeats_nothing(org):
    org.deploy_contract()
    org.must_pay.add(amount := next(org.amounts))
    receiver = org.receiver()
    pay = trigger("pay", "approval.approved", org.payment(amount), action("rest", url=receiver.url), signed_by="node")
    org.apply(workflows=[WORKFLOW], triggers=[review("shop.order", {}), pay])
    request_id = wait_for(org, org.emit("order"), "approval.started")["entity_id"]
    for step in (org.site.back_up, org.site.restore):
        step()
        decide(org, request_id, APPROVE, None)
        yield
        org.drain(3)
    check(len(receiver.effects()) == 1, "the receiver could not recognize the second approval")


def episode_the_nodes_key_cannot_be_revoked(org):
    note = action("append_event", event_type="noted", entity_type="note", entity_id="1", store_id=org.id)
    org.apply(triggers=[trigger("note", "shop.order", note)])
    wait_for(org, org.emit("order"), "noted")
    for event in (org.events("noted", org.id)[0], org.events("causation.pointer")[0]):
        path = f"agents/{event['source_agent_id']}/keys/{event['agent_key_id']}/revoke"
        status, response = org.request("POST", path, {"tenantId": org.id})
        check(status == 400 and "rotate" in str(response), f"revoking the node's key gave {status}")
    yield
    wait_for(org, org.emit("order"), "noted")


def episode_only_a_person_resets_the_loop_limit(org):
    org.apply(workflows=[WORKFLOW], triggers=[review("shop.order", {}), review("approval.approved", {})])
    person, order = sign_in(org), org.emit("order")
    for index, decider in enumerate([person] * 6 + [None] * 4):
        decide(org, wait_for(org, order, "approval.started", index)["entity_id"], APPROVE, decider)
        yield
    org.drain(11)
    check(len(steps(org, order, "approval.started")) == 10, "decisions of API keys continued the loop")


def episode_alone_an_imported_step_is_not_proven_without_its_cause(org):
    note = action("append_event", event_type="noted", entity_type="note", entity_id="1", store_id=org.id)
    org.site.back_up()
    org.apply(triggers=[trigger("note", "shop.order", note)])
    noted, file = wait_for(org, org.emit("order"), "noted")["event_id"], org.site.folder / "noted.ndjson"
    org.site.cli("export", "--tenant", org.id, "--store", org.id, "--out", file)
    org.site.restore()
    org.site.cli("import", file)
    yield
    status, response = org.request("POST", f"stories/{noted}/bundle", {})
    check(status == 400 and "imported" in str(response), f"prove gave {status}: {response}")
    check(not org.api("GET", f"stories/{noted}")["is_complete"], "a story without its cause is complete")


def episode_erased_content_does_not_return(org):
    send = action("send_to_agent", agent="echo", content={"name": "{{ body.data.name }}"})
    org.apply(agents=[agent("echo", "echo", audit=True)], triggers=[trigger("greet", "shop.order", send)])
    org.api("POST", "agents/echo/suspend", {})
    order = org.emit("order", name="personal")
    org.drain(1)
    erase(org, order)
    yield
    org.api("POST", "agents/echo/resume", {})
    events = org.events("agent.message", wait_for(org, order, "agent.message")["store_id"])
    check("personal" not in str(events), "an audited message brought erased content back")
