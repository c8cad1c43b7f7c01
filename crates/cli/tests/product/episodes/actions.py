"""Calls of named actions: approved, rejected, cancelled, redefined, lost in flight, erased and restored."""

import uuid
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import pairwise

from deployment import ADMIN_KEY, check, until
from organization import ENDED, JOURNAL, action, trigger
from receiver import LOST

from episodes.reorgs import indexed_chain, on_log
from episodes.rewinds import commit_mode, detach_standby, doctor, replace_standby, switch_servers
from episodes.stories import APPROVE, REJECT, REQUESTS, WORKFLOW, decide, sign_in

OPEN = ("awaiting_approval", "waiting", "running")
REVIEW = {"workflow": "Purchase"}
APPROVED = ["action.requested", "approval.started", "approval.transition", "approval.approved", "action.succeeded"]


def define(org, receiver, name="refund", path="", **more):
    org.call_receivers.add(receiver)
    config = {"url": receiver.url + path, "headers": {"Authorization": "Bearer {{ secrets.key }}"}, "retry_secs": [0] * 5}
    definition = {**action("rest", **config), "secrets": {"key": str(uuid.uuid4())}, "callers": ["client:*"]}
    org.api("PUT", f"actions/{name}", {**definition, **more})


def writer(org):
    """A client's name in `callers`, and its headers."""
    agent_id = uuid.uuid4()
    key = org.api("POST", f"agents/{agent_id}/api-keys", {"tenantId": org.id})["apiKey"]
    return f"client:{agent_id}", {"X-API-Key": key}


def submit(org, key, arguments, name="refund", headers=None, **more):
    body = {"arguments": arguments, "idempotency_key": str(key), **more}
    return org.request("POST", f"actions/{name}/calls", body, headers)


def call(org, amount, name="refund", headers=None, **more):
    status, response = submit(org, amount, {"amount": amount}, name, headers, **more)
    check(status == 200, f"the call was not accepted: {response}")
    return response["data"]


def ends(org, made, state):
    def ended():
        current = org.api("GET", f"calls/{made['id']}?wait=2")["data"]
        return current["state"] not in OPEN and current

    current = until("the call to end", ended)
    check(current["state"] == state, f"expected {state}: {current}")
    return current


def delivery_agrees(org, made, state):
    """The delivery of a call that has ended is doubtful exactly if the call may have taken effect."""

    def ended():
        job = org.api("GET", f"deliveries/{made['id']}")["data"]
        return job["state"] in ENDED and job

    job = until("the call's delivery to end", ended)
    is_doubtful = job["state"] != "succeeded" and state in ("unknown", "succeeded")
    check(job["may_have_executed"] == is_doubtful, f"the call is {state}, but its delivery is {job}")


def sent(receiver, *expected):
    amounts = [body["amount"] for body in receiver.effects()]
    check(amounts == list(expected), f"{amounts} took effect, but {expected} was permitted")


def episode_only_approved_arguments_are_sent(org):
    receiver, person, (caller, own), (_, other) = org.receiver(), sign_in(org), writer(org), writer(org)
    org.apply(
        workflows=[WORKFLOW],
        triggers=[
            trigger(
                "wildcard",
                "x",
                action("rest", url=receiver.url),
                conditions=[
                    {"condition_type": "field_match", "field": "entity_type", "operator": "eq", "value": "cause"}
                ],
            )
        ],
    )
    approval = {**REVIEW, "when": {"field": "amount", "op": "gt", "value": 100}}
    define(org, receiver, callers=[caller], approval=approval, idempotent=True, input_schema={"required": ["amount"]})
    small = ends(org, call(org, 100, headers=own), "succeeded")
    check((small["result"], small["http_status"]) == ({}, 200), f"the response was lost: {small}")
    with ThreadPoolExecutor() as pool:
        large, *repeats = pool.map(lambda _: call(org, 101, headers=own), range(4))
    check({one["id"] for one in repeats} == {large["id"]}, "one key has several calls")
    for key, arguments, headers, status, text in [
        ("a", {}, own, 400, "arguments.amount"),
        ("a", {"amount": 2**53 + 1}, own, 400, "arguments"),
        ("a", {"amount": 500, "_call": {}}, own, 400, "reserved"),
        ("a", {"amount": 500, "to": "bob\u202egnp"}, own, 400, "bidirectional"),
        ("a", {"amount": 1}, other, 403, "callers"),
        ("a", {"amount": 1}, None, 403, "callers"),
        (101, {"amount": 1}, own, 409, large["id"]),
    ]:
        response = submit(org, key, arguments, headers=headers)
        check(response[0] == status and text in str(response[1]), f"{arguments}: {response}")
    request = f"{REQUESTS}/{large['approval_id']}"
    for method, path, body, headers in [
        ("POST", f"{request}/transition", {"toState": APPROVE}, own),
        ("POST", f"{request}/transition", {"toState": APPROVE}, None),
        ("POST", f"{request}/update-data", {"data": {"amount": 9}}, own),
        ("POST", f"{request}/update-data", {"data": {"amount": 9}}, None),
        ("POST", f"calls/{large['id']}/cancel", {}, other),
        ("POST", "triggers", trigger("mine", "x", action("named", action="refund")), own),
    ]:
        response = org.request(method, path, body, headers)
        check(response[0] == 403, f"{method} {path}: {response}")
    error = org.request("POST", f"{request}/update-data", {"data": {"amount": 9}})[1]["error"]
    check(error["details"].get("reason") == "bound_to_call", f"the rejection has no reason: {error}")
    yield
    sent(receiver, 100)
    decide(org, large["approval_id"], APPROVE, person)
    yield
    ends(org, large, "succeeded")
    check(org.proven(large["id"]) == set(pairwise(APPROVED)), "the proof has other steps")
    journal = org.api("GET", f"ves/events?tenant_id={org.id}&store_id={JOURNAL}")["events"]
    check(
        sum(event["entity_type"] == "cause" for event in journal) == 4, f"a call exceeds two journal events: {journal}"
    )
    text = call(org, "5000", headers=own, caused_by=large["id"])
    check(text["story_id"] == large["story_id"], "the call did not join its cause's story")
    org.api("POST", f"{REQUESTS}/{text['approval_id']}/transition", {"toState": REJECT, "comment": "too much"}, person)
    check(ends(org, text, "rejected")["error"]["message"] == "too much", "the reviewer's reason was lost")
    org.drain(2)
    check(org.request("POST", f"deliveries/{large['id']}/redeliver", {})[0] == 400, "a call's job can be redelivered")
    sent(receiver, 100, 101)


def episode_a_doubtful_call_is_never_repeated(org):
    plain, keyed = org.receiver(deduplicates=False), org.receiver()
    define(org, plain)
    define(org, keyed, "keyed", idempotent=True)
    plain.script, keyed.script = [LOST, 503, 429, 200, 402], [LOST, 503]
    lost, failed = (ends(org, call(org, amount), "unknown") for amount in (1, 2))
    check(ends(org, call(org, 3), "succeeded")["attempts"] == 2, "a 429 was not retried")
    declined = ends(org, call(org, 4), "failed")
    retried = call(org, 5, "keyed")
    yield
    ends(org, retried, "succeeded")
    sent(keyed, 5)
    status, response = org.request("POST", f"calls/{lost['id']}/retry", {})
    check(status == 400 and "calls show" in str(response), f"retrying an unknown call gives {response}")
    for doubtful, state in ((lost, "succeeded"), (failed, "failed")):
        org.api("POST", f"calls/{doubtful['id']}/resolve", {"as": state, "reason": "see the statement"})
        ends(org, doubtful, state)
        delivery_agrees(org, doubtful, state)
    for again in (failed, declined):
        org.api("POST", f"calls/{again['id']}/retry", {})
        ends(org, again, "succeeded")
    sent(plain, 1, 3, 2, 4)
    keyed.gate.clear()
    keyed.script, count = [429], len(keyed.requests)
    running = call(org, 6, "keyed")
    until("the request", lambda: len(keyed.requests) > count)
    check(org.api("POST", f"calls/{running['id']}/cancel", {})["data"]["state"] == "running", "it is in flight")
    keyed.gate.set()
    ends(org, running, "cancelled")
    sent(keyed, 5)


def episode_edits_and_erasures_cancel_unsent_calls(org):
    receiver, person = org.receiver(), sign_in(org)
    org.apply(workflows=[WORKFLOW])
    define(org, receiver, approval=REVIEW, open_calls_max=4)
    kept, erased, unlisted, outdated = (call(org, amount) for amount in range(4))
    headers = {"X-API-Key": ADMIN_KEY, "X-Organization-ID": org.id}
    excess = org.site.request(
        "POST", "/api/v1/actions/refund/calls", {"arguments": {}, "idempotency_key": "x"}, headers
    )
    check(excess[0] == 429, f"the quota was ignored: {excess}")
    define(org, receiver, approval=REVIEW)
    yield
    decide(org, kept["approval_id"], APPROVE, person)
    ends(org, kept, "succeeded")
    for made, state in ((erased, "cancelled"), (kept, "succeeded")):
        org.site.cli(
            "events", "erase", made["event_id"], "--tenant", org.id, "--store", JOURNAL, "--reason", "r", "--yes"
        )
        left = ends(org, made, state)
        check((left["arguments"], left["result"]) == (None, None), f"erased data remains: {left}")
    check(org.proven(kept["id"]) == set(pairwise(APPROVED)), "an erasure broke the proof")
    define(org, receiver, approval=REVIEW, callers=[])
    decide(org, unlisted["approval_id"], APPROVE, person)
    check(ends(org, unlisted, "cancelled")["error"]["code"] == "CALLER_REMOVED", "the reason is wrong")
    define(org, receiver, path="{{ order }}")
    yield
    ends(org, outdated, "cancelled")
    check(
        org.api("GET", f"{REQUESTS}/{outdated['approval_id']}")["data"]["status"] == "CANCELLED", "the request is open"
    )
    status, response = submit(org, 9, {"amount": 9})
    check(status == 400 and "no field `order`" in str(response), f"a missing argument was accepted: {response}")
    sent(receiver, 0)


def episode_edits_that_would_mislead_are_reported(org):
    url = org.receiver().url
    noted = {**action("rest", url=url, headers={"X-Note": "{{ text }}"}), "secrets": {}, "callers": ["client:*"]}
    status, response = org.request("PUT", "actions/note", noted)
    check(status == 400 and "X-Note" in str(response), f"a header's template would be sent as text: {response}")
    note = {**action("rest", url=url), "name": "note"}
    org.apply(actions=[{**note, "callers": ["agent:a", "agent:b"]}])
    yield
    (changed,) = org.apply(actions=[{**note, "callers": ["agent:b"]}])["resources"]
    check("agent:a" in str(changed["warnings"]), f"the removed caller is not named: {changed}")


def episode_an_approved_payment_cannot_be_bypassed(org):
    org.deploy_contract()
    pay = {**org.payment("{{ amount }}"), "secrets": {}, "callers": ["trigger:order"], "approval": REVIEW}
    check(org.request("PUT", "actions/pay", pay)[0] == 400, "inline calls could bypass the approval")
    org.api("PUT", "action-settings", {"inline_contract_calls": False})
    org.api("PUT", "actions/pay", pay)
    check(org.request("PUT", "action-settings", {"inline_contract_calls": True})[0] == 400, "the bypass is back")
    named = action("named", action="pay", arguments={"amount": "{{ body.data.amount }}"})
    org.apply(workflows=[WORKFLOW])
    org.api("POST", "triggers", trigger("order", "shop.order", named, org.payment()))
    order = org.emit("order", amount=(amount := next(org.amounts)))
    yield
    org.drain(2)
    check(not org.paid(), "an unapproved payment was made")
    org.api("PUT", f"triggers/{org.id_of('triggers', 'order')}", {"name": "renamed"})
    org.api("POST", f"deliveries/{org.deliveries('succeeded')[0]['id']}/redeliver", {})
    org.drain(2)
    (made,) = org.api("GET", f"calls?story_id={order}")["data"]
    decide(org, made["approval_id"], APPROVE, sign_in(org))
    org.must_pay.add(amount)
    yield
    ends(org, made, "succeeded")
    check(("approval.approved", "contract.signed") in org.proven(order), "the payment is not part of the proof")
    org.api("DELETE", "actions/pay")
    org.api("PUT", "action-settings", {"inline_contract_calls": True})


def episode_alone_a_crash_or_restore_sends_no_call_twice(org):
    plain, keyed, person = org.receiver(deduplicates=False), org.receiver(), sign_in(org)
    org.apply(workflows=[WORKFLOW])
    define(org, plain, approval=REVIEW)
    define(org, keyed, "keyed", approval=REVIEW, idempotent=True)
    expected = [(call(org, 1), "unknown"), (call(org, 1, "keyed"), "succeeded")]
    org.site.back_up()
    for receiver, (made, _) in zip((plain, keyed), expected, strict=True):
        receiver.gate.clear()
        decide(org, made["approval_id"], APPROVE, person)
    until("both requests", lambda: plain.requests and keyed.requests)
    for node in org.site.nodes:
        node.kill()
    plain.gate.set()
    keyed.gate.set()
    for node in org.site.nodes:
        node.start()
    org.site.wait_until_ready()
    for made, state in expected:
        ends(org, made, state)
    org.site.restore()
    yield
    person = sign_in(org, "successor")
    for made, state in expected:
        decide(org, made["approval_id"], APPROVE, person)
        ends(org, made, state)
        delivery_agrees(org, made, state)
    sent(plain, 1)
    sent(keyed, 1)


def episode_alone_a_restore_permits_no_removed_caller(org):
    receiver, (caller, own) = org.receiver(), writer(org)
    names = ("narrowed", "deleted", "redefined", "unchanged")
    for name in names:
        define(org, receiver, name)
    org.site.back_up()
    define(org, receiver, "narrowed", callers=[caller, "agent:new"])
    org.api("DELETE", "actions/deleted")
    define(org, receiver, "redefined", approval=REVIEW)
    org.api("PUT", "action-settings", {"inline_contract_calls": False})
    org.site.restore()
    statuses = [submit(org, 1, {"amount": 1}, name)[0] for name in names]
    check(statuses == [403, 404, 403, 200], f"{names} respond with {statuses}")
    check(org.api("GET", "actions/narrowed")["data"]["callers"] == [caller], "a restore carried a grant")
    check(not org.api("GET", "action-settings")["data"]["inline_contract_calls"], "inline calls are back")
    org.api("PUT", "action-settings", {"inline_contract_calls": True})
    define(org, receiver, "redefined", idempotent=True)
    yield
    ends(org, call(org, 2, "redefined", own), "succeeded")


def episode_alone_a_failover_that_loses_an_attempt_does_not_repeat_it(org):
    site, receiver = org.site, org.receiver(deduplicates=False)
    define(org, receiver)
    commit_mode(site.database, "local")
    until("asynchronous commits", lambda: doctor(site, "replication") == "warn")
    receiver.script = [402]
    declined = ends(org, call(org, 1), "failed")
    commit_mode(site.database, "on")
    until("synchronous commits", lambda: doctor(site, "replication") == "ok")
    org.emit("note")
    detach_standby(site)
    receiver.gate.clear()
    org.api("POST", f"calls/{declined['id']}/retry", {})
    until("the second attempt", lambda: len(receiver.requests) == 2)
    for node in site.nodes:
        node.kill()
    receiver.gate.set()
    switch_servers(site.database)
    commit_mode(site.database, "local")
    site.database.run("pg_ctl", site.database.primary, "promote", "-w")
    for node in site.nodes:
        node.start()
    replace_standby(site)
    # Once the sender's evidence has arrived, the call is already unknown, and cannot be retried.
    status, response = org.request("POST", f"calls/{declined['id']}/retry", {})
    check(status == 200 or "would not deduplicate" in str(response), f"the retry has failed: {response}")
    ends(org, declined, "unknown")
    yield
    sent(receiver, 1)


episode_alone_a_failover_that_loses_an_attempt_does_not_repeat_it.topologies = ("postgres-cluster",)


def episode_alone_a_repeated_key_waits_for_the_standby(org):
    site, receiver = org.site, org.receiver(deduplicates=False)
    org.apply(workflows=[WORKFLOW])
    define(org, receiver)
    headers = {"X-API-Key": ADMIN_KEY, "X-Organization-ID": org.id, "Idempotency-Key": "1"}
    workflow_id = org.id_of("/approvals/api/v1/workflows", "Purchase")
    repeats = {
        "/api/v1/actions/refund/calls": {"arguments": {"amount": 1}, "idempotency_key": "1"},
        REQUESTS: {"workflowId": workflow_id, "title": "Order", "data": {}},
    }
    ends(org, call(org, 1), "succeeded")
    for path, body in repeats.items():
        org.api("POST", path, body, headers)
    site.database.kill(site.database.standby)
    with ThreadPoolExecutor() as pool:
        responses = {path: pool.submit(site.nodes[0].request, "POST", path, body, headers) for path, body in repeats.items()}
        try:
            done, _ = wait(responses.values(), timeout=2)
        finally:
            site.database.launch(site.database.standby)
    site.wait_until_ready()
    early = [path for path, response in responses.items() if response in done and response.result()[0] in (200, 201)]
    check(not early, f"acknowledged without a standby: {early}")
    yield
    for path, body in repeats.items():
        org.api("POST", path, body, headers)
    sent(receiver, 1)


episode_alone_a_repeated_key_waits_for_the_standby.topologies = ("postgres-cluster",)


def episode_alone_a_call_awaits_finality(org):
    receiver, inline = org.receiver(), org.receiver()
    define(org, receiver, callers=["trigger:log"], idempotent=True)
    with indexed_chain(org) as anvil:
        payment = action("call_contract", contract="acc://shop.acme", entry="pay")
        paying = org.api("POST", "triggers", {**on_log(anvil, payment), "name": "paying"})["data"]
        named = action("named", action="refund", arguments={"amount": "{{ amount | int }}"})
        org.apply(triggers=[on_log(anvil, named, action("rest", url=inline.url, await_finality=True))])
        anvil.send(0, [1, 1])
        until("two calls that wait", lambda: str(org.api("GET", "calls")).count("NOT_FINAL") == 2)
        until("six jobs that wait", lambda: sum("NOT_FINAL" in str(job) for job in org.deliveries("waiting")) == 6)
        org.api("DELETE", f"triggers/{paying['id']}")
        anvil.reorganize((1, [2, 2]))
        anvil.call("anvil_mine", hex(70))
        yield
        expected = ["failed", "failed", "succeeded", "succeeded"]
        until("the calls to end", lambda: sorted(one["state"] for one in org.api("GET", "calls")["data"]) == expected)
        org.drain()
    sent(receiver, 2, 2)
    sent(inline, "2", "2")
