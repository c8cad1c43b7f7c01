"""Edits of triggers, and endpoints that are disabled while events arrive."""

from deployment import check, until
from organization import action, agent, trigger
from receiver import LOST

from episodes.reorgs import configured
from episodes.stories import WORKFLOW, review

SIGNING_SECRET = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw"
BODY = {"body_template": {"n": "{{ body.data.n }}"}}
ORDERED = {"ordering_key_template": "one"}
NOTE = {"event_type": "noted", "entity_type": "note", "entity_id": "one"}


def hook(receiver, **more):
    return action("rest", url=receiver.url, **BODY | more)


def endpoint(receiver, **more):
    config = hook(receiver, signing_secrets=[SIGNING_SECRET], **ORDERED, **more)["config"]
    return {"name": "shop", "event_types": ["shop.*"], "config": config}


def numbers(receiver):
    return [body["n"] for body in receiver.effects()]


def in_backoff(org):
    def find():
        return [job for job in org.deliveries("waiting") if job["attempts"] and "500" in (job["last_error"] or "")]

    return until("a failed attempt", find)[0]["id"]


def episode_an_edit_runs_no_job_as_another_action(org):
    org.deploy_contract()
    org.must_pay.add(amount := next(org.amounts))
    unaffordable = org.payment(next(org.amounts), value=10**11)
    org.apply(triggers=[trigger("pay", "shop.order", unaffordable, org.payment(amount))])
    org.emit("order")
    yield
    org.drain(2)
    org.apply(triggers=[trigger("pay", "shop.order", org.payment(amount, gas_limit=4_000_000))])
    yield
    org.cli("deliveries", "retry", "--all")


def episode_an_edit_moves_no_webhook_to_another_receiver(org):
    wrong, right, other = (org.receiver() for _ in range(3))
    wrong.status = 404

    def edit(*actions):
        return org.request("PUT", f"triggers/{org.id_of('triggers', 'hook')}", {"actions": actions})[0]

    # The first two differ only in a secret.
    first, second = (hook(wrong, headers={"Authorization": name}) for name in ("first", "second"))
    org.apply(triggers=[trigger("hook", "shop.order", first, second)])
    second_id = org.api("GET", "triggers")["data"][0]["actions"][1]["id"]
    org.emit("order", n=0)
    yield
    org.drain(2)
    check(edit(hook(other), second) == 400, "an ambiguous edit took over a dead letter")
    org.apply(triggers=[trigger("hook", "shop.order", second, action("append_event", **NOTE))])
    check(org.api("GET", "triggers")["data"][0]["actions"][0]["id"] == second_id, "the action lost its ID")
    org.apply(triggers=[trigger("hook", "shop.order", hook(other), {**hook(right), "id": second_id})])
    yield
    org.cli("deliveries", "retry", "--all")
    org.drain(2)
    check((numbers(right), numbers(other)) == ([0], []), "only the corrected action has its dead letter")


def episode_apply_enables_nothing_that_an_operator_disabled(org):
    receiver = org.receiver()
    sections = {"triggers": [trigger("shop", "shop.order", hook(receiver))], "endpoints": [endpoint(receiver)]}
    org.apply(**sections)
    for section, (definition,) in sections.items():
        path = f"{section}/{org.id_of(section, 'shop')}"
        org.api("PUT", path, {"enabled": False})
        yield
        for more in ({"description": "edited"}, {"enabled": True}):
            org.apply(**{section: [definition | more]})
            check(org.api("GET", path)["data"]["enabled"] == ("enabled" in more), f"{section} after applying {more}")


def episode_a_disabled_endpoint_loses_nothing(org):
    receiver = org.receiver()
    receiver.script = org.random.choices([200, 500, LOST], k=3)
    org.apply(endpoints=[endpoint(receiver)])
    path = f"endpoints/{org.id_of('endpoints', 'shop')}"
    for n, enabled in enumerate([True, False, False, True]):
        org.api("PUT", path, {"enabled": enabled})
        org.emit("order", n=n)
        yield
    until("the last event", lambda: {"n": 3} in receiver.effects())
    check(receiver.effects() == [{"n": n} for n in range(4)], f"lost or reordered: {receiver.effects()}")


def episode_a_retry_keeps_its_key(org):
    receiver = org.receiver()
    receiver.script = [LOST]
    org.apply(triggers=[trigger("hook", "shop.order", hook(receiver))])
    org.emit("order", n=0)
    yield
    org.drain(1)
    check(numbers(receiver) == [0], f"the receiver could not deduplicate: {receiver.requests}")


def episode_an_uncertain_failure_is_reported_as_unknown(org):
    receiver = org.receiver()
    org.apply(triggers=[trigger("hook", "shop.order", hook(receiver))])
    for n, (script, is_unknown) in enumerate([([422], False), ([LOST, 422], True)]):
        receiver.script = script
        order = org.emit("order", n=n)
        org.drain(n + 1)
        yield
        (job,) = org.api("GET", f"deliveries?event_id={order}")["data"]
        check((job["state"], job["may_have_executed"]) == ("dead", is_unknown), f"the delivery is {job}")


def episode_alone_a_restore_leaves_a_dead_letter_in_doubt(org):
    receiver = org.receiver()
    org.apply(triggers=[trigger("hook", "shop.order", hook(receiver))])
    receiver.script = [422]
    earlier = org.emit("order", n=0)
    org.drain(1)
    org.site.back_up()
    org.cli("deliveries", "retry", org.deliveries("dead")[0]["id"])
    until("the retry", lambda: org.deliveries("succeeded"))
    org.site.restore()
    receiver.script = [422]
    later = org.emit("order", n=1)
    org.drain(2)
    yield
    flags = {job["event_id"]: job["may_have_executed"] for job in org.deliveries("dead")}
    check(flags == {earlier: True, later: False}, f"only the delivery before the restore is in doubt: {flags}")


def episode_alone_no_claimed_delivery_starts_after_its_trigger_is_disabled(org):
    receiver, settings = org.receiver(), org.site.nodes[0].settings["triggers"]["delivery"]
    with configured(org.site, "triggers", {"delivery": settings | {"destination_in_flight_max": 1}}):
        org.apply(triggers=[trigger("hook", "shop.order", *(hook(receiver, body_template={"n": n}) for n in range(4)))])
        path = f"triggers/{org.id_of('triggers', 'hook')}"
        receiver.gate.clear()
        org.emit("order")
        until("a request", lambda: receiver.requests)
        org.api("PUT", path, {"enabled": False})
        receiver.gate.set()
        until("the claims to end", lambda: not org.deliveries("running"))
        check(len(receiver.requests) == 1, f"{len(receiver.requests) - 1} deliveries started after the stop")
        yield
        org.api("PUT", path, {"enabled": True})
        until("the other deliveries", lambda: len(receiver.effects()) == 4)


# The limit applies to each worker process.
episode_alone_no_claimed_delivery_starts_after_its_trigger_is_disabled.topologies = ("sqlite", "sqlite-cluster")


def episode_a_gone_endpoint_loses_nothing(org):
    receiver = org.receiver()
    receiver.status = 410
    org.apply(endpoints=[endpoint(receiver)])
    path = f"endpoints/{org.id_of('endpoints', 'shop')}"
    org.emit("order", n=0)
    until("the endpoint to be disabled", lambda: not org.api("GET", path)["data"]["enabled"])
    org.emit("order", n=1)
    yield
    check(not org.deliveries("dead"), "the delivery that got 410 was given up")
    until("a parked delivery", lambda: org.deliveries("parked") and not org.deliveries("running"))
    receiver.status = 200
    org.api("PUT", path, {"enabled": True})
    org.drain(2)
    check(numbers(receiver) == [0, 1], f"lost or reordered: {numbers(receiver)}")


def episode_alone_events_beyond_the_parking_quota_can_be_replayed(org):
    receiver = org.receiver()
    with configured(org.site, "triggers", {"matching": {"queue_tenant_depth": 2}}):
        org.apply(endpoints=[endpoint(receiver) | {"enabled": False}])
        for n in range(4):
            org.emit("order", n=n)
        yield
        until("two dead letters", lambda: len(org.deliveries("parked")) == len(org.deliveries("dead")) == 2)
    org.cli("endpoints", "enable", org.id_of("endpoints", "shop"))
    org.cli("deliveries", "retry", "--all")
    org.drain(4)
    check(numbers(receiver) == [0, 1, 2, 3], f"lost or reordered: {numbers(receiver)}")


def episode_a_replay_keeps_the_order(org):
    receiver = org.receiver(deduplicates=False)
    receiver.script = [422, 200, 422, 200]
    org.apply(endpoints=[endpoint(receiver)])
    for n in range(4):
        org.emit("order", n=n)
    org.drain(4)
    yield
    receiver.requests, receiver.script = [], [500]
    org.cli("endpoints", "replay", org.id_of("endpoints", "shop"), "--since", "2020-01-01T00:00:00Z", "--delivered")
    org.drain(4)
    check(numbers(receiver) == [0, 1, 2, 3], f"reordered: {numbers(receiver)}")


def episode_a_new_address_keeps_the_order(org):
    old, new = org.receiver(), org.receiver()
    old.status = 500
    for n, receiver in enumerate([old, old, new]):
        org.apply(triggers=[trigger("hook", "shop.order", hook(receiver, retry_secs=[3600], **ORDERED))])
        org.emit("order", n=n)
        if receiver is old:
            until("the delivery", lambda n=n: len(org.deliveries()) > n and in_backoff(org))
        yield
    until("the last event", lambda: 2 in numbers(new))
    check(numbers(new) == [0, 1, 2], f"reordered: {numbers(new)}")


def episode_an_operator_ends_a_backoff(org):
    receiver = org.receiver()
    receiver.status = 500
    org.apply(endpoints=[endpoint(receiver, retry_secs=[3600])])
    last = [org.emit("order", n=n) for n in range(3)][-1]
    yield
    org.cli("deliveries", "skip", skipped := in_backoff(org))
    second = in_backoff(org)
    (held,) = until("the last delivery", lambda: org.api("GET", f"deliveries?event_id={last}")["data"])
    for path in (f"{held['id']}/retry-now", f"{skipped}/retry-now", f"{skipped}/skip"):
        check(org.request("POST", f"deliveries/{path}")[0] == 400, f"{path} was accepted")
    yield
    receiver.status = 200
    org.cli("deliveries", "retry", "--now", second)
    org.drain(3)
    check(numbers(receiver) == [1, 2], f"delivered: {numbers(receiver)}")


def episode_the_original_payload_is_reachable(org):
    receiver, payload = org.receiver(), {"timestamp": "then", "event_id": 1, "registry": {"a": 2}, "sequence_number": 9}
    copy = hook(receiver, body_template={"own": "{{ original_payload }}"})
    triggers = [
        trigger("note", "shop.order", action("append_event", payload=payload, **NOTE)),
        trigger("copy", "noted", copy, action("send_to_agent", agent="echo")),
    ]
    org.apply(agents=[agent("echo", "echo")], triggers=triggers)
    org.emit("order")
    yield
    org.drain(3)
    content = org.events("agent.message_issued")[0]["payload"]["content"]
    for seen in (receiver.effects()[0]["own"], content.get("original_payload")):
        check(seen and payload.items() <= seen.items(), f"the payload arrived as {seen}")


def episode_alone_an_import_repeats_no_action(org):
    receiver, file = org.receiver(deduplicates=False), org.site.folder / f"{org.id}.ndjson"
    org.apply(workflows=[WORKFLOW], triggers=[review("shop.order", {}), trigger("hook", "shop.order", hook(receiver))])
    org.site.back_up()
    imported = org.emit("order", n=0)
    org.drain(2)
    org.site.cli("export", "--tenant", org.id, "--store", org.source["store_id"], "--out", file)
    org.site.restore()
    org.site.cli("import", file)
    org.emit("order", n=1)
    yield
    org.drain(4)
    cancelled = org.deliveries("cancelled")
    found = sorted((job["event_id"], job["action_type"]) for job in cancelled)
    expected = [(imported, "rest"), (imported, "start_approval")]
    check(found == expected, f"exactly the imported event's actions must be cancelled: {found}")
    for job in cancelled:
        org.cli("deliveries", "retry", job["id"])
    org.drain(4)
    check(len(org.deliveries("succeeded")) == 4, "an explicit retry runs the action")
