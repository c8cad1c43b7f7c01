"""Agents that are stopped while calls are queued, and backups while messages arrive."""

from concurrent.futures import ThreadPoolExecutor

from deployment import ROOT, check, until
from modules import section
from organization import action, agent, trigger

IN_FLIGHT_MAX = 10
CALLS = 2 * IN_FLIGHT_MAX
STOPS = [
    (("agent-node/stop", {}), ("agent-node/start", {})),
    (("agent-node/breaker", {"state": "open"}), ("agent-node/breaker", {"state": "closed"})),
    (("agents/caller/suspend", {}), ("agents/caller/resume", {})),
    (("agents/caller/stop", {}), ("agents/caller/resume", {})),
]


def letters(org):
    return org.api("GET", "agent-dead-letters?limit=100")["data"]


def deploy_caller(org, receiver):
    note = {"action": "append_event", "arguments": {"event_type": "noted", "entity_type": "note", "entity_id": "1"}}
    note["arguments"]["store_id"] = org.id
    actions = {"note": note}
    # A call that timed out would let a queued one start before the stop.
    tools = {"pay": {"kind": "http", "url": receiver.url, "timeout_ms": 90_000}}
    org.apply(agents=[agent("caller", "tool-caller", tools=tools, actions=actions)])
    return list(actions)


def queue_calls(org, receiver, actions):
    """Leaves half of the calls in flight, and the others and the native actions queued."""
    receiver.requests.clear()
    receiver.gate.clear()
    for tool in ["pay"] * CALLS + actions:
        message = {"to": "caller", "performative": "request", "delivery": "exactly_once"}
        org.api("POST", "messages", {**message, "content": {"tool": tool, "arguments": {}}})
    # The reply comes after those messages have been handled.
    org.request("POST", "agents/caller/invoke", {"content": {}, "delivery": "exactly_once"})
    until("calls in flight", lambda: len(receiver.requests) == IN_FLIGHT_MAX)


def check_that_nothing_starts(org, receiver, clock, stop):
    notes = len(org.events("noted", org.id))
    receiver.gate.set()
    # A webhook that needs a retry takes longer than a queued call takes to start.
    clock.requests, clock.script = [], [500]
    org.emit("later")
    until("the webhook", clock.effects)
    late = len(receiver.requests) - IN_FLIGHT_MAX + len(org.events("noted", org.id)) - notes
    check(late == 0, f"{late} calls started after {stop}")


def episode_alone_no_queued_call_starts_after_a_stop(org):
    receiver, clock = org.receiver(deduplicates=False), org.receiver()
    org.apply(triggers=[trigger("later", "shop.later", action("rest", url=clock.url))])
    actions = deploy_caller(org, receiver)
    for rounds, (stop, resume) in enumerate(STOPS, 1):
        yield
        queue_calls(org, receiver, actions)
        org.api("POST", *stop)
        try:
            check_that_nothing_starts(org, receiver, clock, stop)
        finally:
            org.api("POST", *resume)
        until("the waiting calls", lambda: len(receiver.requests) == CALLS)
        until("the waiting action", lambda rounds=rounds: len(org.events("noted", org.id)) == rounds * len(actions))


def episode_alone_a_message_waits_during_a_stop(org):
    def count(number):
        send = action("send_to_agent", agent="counter", content={"add": number}, max_attempts=1)
        org.apply(triggers=[trigger("count", "shop.order", send)])

    def was_tried(jobs):
        return jobs and jobs[0]["state"] != "running" and (jobs[0]["attempts"] or jobs[0]["due_at"] > jobs[0]["created_at"])

    org.apply(agents=[agent("counter", "counter")])
    count(900)
    org.api("POST", "agent-node/stop", {})
    try:
        org.emit("order")
        until("the first attempt", lambda: was_tried(org.deliveries()))
        count(9)
        yield
    finally:
        org.api("POST", "agent-node/start", {})
    org.drain(1)
    reply = org.api("POST", "agents/counter/invoke", {"content": {"add": 0}, "delivery": "exactly_once"})
    check(reply["content"]["total"] == 9, f"the agent got {reply['content']} instead of the edited message")


def episode_no_queued_call_starts_after_a_removal(org):
    receiver, clock = org.receiver(deduplicates=False), org.receiver()
    org.apply(triggers=[trigger("later", "shop.later", action("rest", url=clock.url))])
    queue_calls(org, receiver, deploy_caller(org, receiver))
    org.apply(agents=[agent("caller", "tool-caller")])
    check_that_nothing_starts(org, receiver, clock, "the tool was removed")
    yield
    queue_calls(org, receiver, actions := deploy_caller(org, receiver))
    org.api("DELETE", "agents/caller?force=true")
    check_that_nothing_starts(org, receiver, clock, "the agent was removed")
    until("a dead letter for every call", lambda: len(letters(org)) == CALLS + len(actions), secs=20)
    sent = [letter for letter in letters(org) if letter["performative"] == "inform"]
    check(len(sent) == IN_FLIGHT_MAX, f"{len(sent)} dead letters have a result")


def episode_alone_a_backup_is_one_cut(org):
    # Packing this module takes long enough for messages to arrive between the copies of the two stores.
    module, padding = org.site.folder / "padded.wasm", section(0, b"\x01x" + org.random.randbytes(2 << 20))
    module.write_bytes((ROOT / "crates/agents/modules/counter.wasm").read_bytes() + padding)
    send = action("send_to_agent", agent="counter", content={"add": 1})
    org.apply(agents=[{"name": "counter", "module": str(module)}], triggers=[trigger("count", "shop.order", send)])

    def handled():
        return org.api("POST", "agents/counter/invoke", {"content": {"add": 0}})["content"]["total"]

    yield
    org.emit("order")
    until("the first message", handled)
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(org.site.back_up)
        for _ in range(400):
            if not backup.done():
                org.emit("order")
                org.deliveries()
    org.site.restore()
    count = len(org.events("shop.order", org.source["store_id"]))
    until(f"the agent to handle {count} messages", lambda: handled() >= count, secs=40)
    org.drain()
    check(handled() == count, f"{count} deliveries succeeded, and the agent handled {handled()}")
    org.site.log(f"backed up {backup.result()['parts']}")
    check(any("paused_ms" in part for part in backup.result()["parts"]), "the backup does not report its pause")


def episode_alone_an_agent_pays_once_across_a_restore(org):
    org.deploy_contract()
    grant = {"action": "call_contract", "arguments": {"contract": org.contract, "entry": "increment"}}
    org.must_pay.add(amount := next(org.amounts))
    send = action("send_to_agent", agent="buyer", content={"tool": "pay", "arguments": {"args": {"amount": amount}}})
    buyer = agent("buyer", "tool-caller", actions={"pay": grant})
    org.apply(agents=[buyer], triggers=[trigger("buy", "shop.order", send)])
    org.cli("agent", "suspend", "buyer")
    org.emit("order")
    org.drain(1)
    for step in (org.site.back_up, org.site.restore):
        step()
        org.api("POST", "agents/buyer/resume", {})
        yield
        until("the payment", lambda: org.events("contract.called"))


episode_alone_an_agent_pays_once_across_a_restore.topologies = ("sqlite", "postgres-cluster")
