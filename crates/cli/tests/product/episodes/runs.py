"""Agents' runs: tools' keys and errors, timers, failures, auditing and subscriptions."""

import hashlib
import json
from pathlib import Path

from deployment import check, until
from modules import delayed_caller
from organization import action, agent, trigger

from episodes.agents import letters
from episodes.stories import erase, steps

AGENTS_STORE = "626f776c-696e-8000-8000-6167656e7473"


def on_order(name, **content):
    return trigger("run", "shop.order", action("send_to_agent", agent=name, content=content))


def note(org):
    event = {"event_type": "noted", "entity_type": "note", "entity_id": "1", "store_id": org.id}
    return {"note": {"action": "append_event", "arguments": event}}


def sha256(content):
    return f"0x{hashlib.sha256(content).hexdigest()}"


def episode_a_retried_tool_call_keeps_its_key(org):
    receiver = org.receiver()
    tool = {"kind": "http", "url": receiver.url, "headers": {"Idempotency-Key": "refund-{{ order }}"}}
    org.apply(agents=[agent("caller", "tool-caller", tools={"pay": tool})])

    def call(**arguments):
        return org.api("POST", "agents/caller/invoke", {"content": {"tool": "pay", "arguments": arguments}})["content"]

    receiver.script = [429]
    failure = call(order=17)
    check((failure.get("status"), failure.get("retry_after_ms")) == (429, 1000), f"the agent got {failure}")
    for order in (17, 17, 18):
        yield
        call(order=order)
    for arguments in ({}, {"order": None}, {"order": "a\nb"}, {"order": "x" * 255}):
        check(call(**arguments).get("reason") == "not_allowed", f"{arguments} made a key")
    keys = [request.key for request in receiver.requests]
    check(keys == ["refund-17"] * 3 + ["refund-18"], f"the keys are {keys}")


def episode_a_timer_keeps_its_story(org):
    module = org.site.folder / "delayed.wasm"
    module.write_bytes(delayed_caller("note", 300))
    ticker = {"name": "ticker", "module": str(module), "manifest": {"actions": note(org)}}
    org.apply(agents=[ticker], triggers=[on_order("ticker")])
    order = org.emit("order")
    until("two timers", lambda: org.events("noted", org.id)[1:])
    org.api("POST", "agents/ticker/suspend", {})
    check(("agent.message_issued", "noted") in org.proven(order), "the timer started a new story")
    erase(org, order)
    yield
    count = len(steps(org, order, "noted"))
    org.api("POST", "agents/ticker/resume", {})
    until("timers after the erasure", lambda: len(steps(org, order, "noted")) > count + 2)
    org.api("POST", "agents/ticker/suspend", {})


def episode_a_timer_resets_the_loop_limit(org):
    module = org.site.folder / "delayed.wasm"
    module.write_bytes(delayed_caller("note", 50, only_requests=True))
    ticker = {"name": "ticker", "module": str(module), "manifest": {"actions": note(org), "events": ["noted"]}}
    org.apply(agents=[ticker], triggers=[on_order("ticker")])
    yield
    order = org.emit("order")
    try:
        until("ten rounds in one story", lambda: steps(org, order, "noted")[9:], secs=40)
    finally:
        org.api("POST", "agents/ticker/suspend", {})


def episode_a_call_for_an_erased_cause_leaves_a_dead_letter(org):
    org.apply(agents=[agent("caller", "tool-caller", actions=note(org))], triggers=[on_order("caller", tool="note")])
    org.api("POST", "agents/caller/suspend", {})
    order = org.emit("order")
    org.drain(1)
    erase(org, order)
    yield
    org.api("POST", "agents/caller/resume", {})
    found = until("a dead letter", lambda: letters(org), secs=20)
    check(len(found) == 1 and "erased" in found[0]["problem"], f"the dead letters are {found}")
    check(not org.events("noted", org.id), "the action ran")


def episode_a_failed_run_is_reported(org):
    receiver = org.receiver()
    receiver.status = 403
    caller = agent("caller", "tool-caller", tools={"pay": {"kind": "http", "url": receiver.url}})
    org.apply(agents=[caller], triggers=[on_order("caller", tool="pay")])
    orders = [org.emit("order") for _ in range(3)]
    until("three dead letters", lambda: len(letters(org)) == len(orders), secs=20)
    yield
    check({letter["content"]["status"] for letter in letters(org)} == {403}, f"the dead letters are {letters(org)}")
    until("the failure in the story", lambda: steps(org, orders[0], "agent.message"))
    check("content" not in org.events("agent.message", AGENTS_STORE)[0]["payload"], "unaudited content was recorded")
    named = {steps(org, letter["problem"].split()[1], "shop.order")[0]["event_id"] for letter in letters(org)}
    check(named == set(orders), "the dead letters do not lead to their orders")
    report = org.site.cli("doctor", exits=range(10))
    check("messages were dead-lettered" in json.dumps(report), f"doctor reports {report}")
    status, response = org.request("POST", "agent-dead-letters/retry", {"agent": "caller"})
    check(status >= 400 and "not repeated" in str(response), f"a failed run was repeated: {response}")
    org.api("POST", "agent-dead-letters/delete", {"agent": "caller"})
    check(not letters(org), "the dead letters were not purged")


def episode_an_audited_run_proves_its_requests(org):
    receiver = org.receiver()
    tool = {"kind": "http", "url": receiver.url, "query": {"key": "test-only-key"}, "body_template": {"m": "{{ n }}"}}
    caller = agent("caller", "tool-caller", tools={"pay": tool}, audit=True)
    org.apply(agents=[caller], triggers=[on_order("caller", tool="pay", arguments={"n": 7})])
    order = org.emit("order")
    until("the request, the call, its result and the reply", lambda: steps(org, order, "agent.message")[3:], secs=20)
    yield
    org.proven(order)
    bundle = json.dumps(org.api("POST", f"stories/{order}/bundle", {}))
    for fact in (receiver.url.rstrip("/"), sha256(b'{"m":7}'), sha256(Path(caller["module"]).read_bytes())):
        check(fact in bundle, f"the bundle lacks {fact}")
    check("test-only-key" not in bundle, "the bundle has a secret")


def episode_a_wildcard_does_not_feed_itself(org):
    org.apply(agents=[agent("all", "echo", events=["*"], audit=True)])
    yield
    order = org.emit("order")
    until("the request and the reply", lambda: steps(org, order, "agent.message")[1:])
    org.drain(4)
    issued = steps(org, order, "agent.message_issued")
    check(len(issued) == 1 and not org.deliveries("dead"), f"one event caused {len(issued)} messages")


def episode_a_client_cannot_suppress_a_message(org):
    org.apply(agents=[agent("counter", "counter"), agent("echo", "echo")], triggers=[on_order("counter", add=1)])
    org.api("POST", "agents/counter/stop", {})
    yield
    order = org.emit("order")
    message_id = until("the delivery", org.deliveries)[0]["id"]
    message = {"to": "echo", "performative": "inform", "delivery": "exactly_once", "message_id": message_id}
    org.request("POST", "messages", message)
    org.api("POST", "agents/counter/resume", {})
    org.drain(1)
    reply = org.api("POST", "agents/counter/invoke", {"content": {"add": 0}, "delivery": "exactly_once"})
    check(reply["content"]["total"] == 1, "the delivery succeeded, but the agent never got the message")
    message_id = org.events("agent.message_issued")[0]["payload"]["message_id"]
    check(steps(org, message_id, "shop.order")[0]["event_id"] == order, "the message's ID leads to another story")
