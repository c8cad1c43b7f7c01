"""Agents and calls while PostgreSQL or its synchronous standby is down."""

import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager

from deployment import ADMIN_KEY, check, until
from organization import action, agent, trigger

from episodes.actions import call, define, ends, sent
from episodes.agents import letters
from episodes.lost_calls import REFUND, calls, pay, send
from episodes.rewinds import client

CANCEL_WAITS = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"


@contextmanager
def database_down(site):
    site.database.kill(site.database.primary)
    try:
        yield
    finally:
        site.database.launch(site.database.primary)


def outlast(org, outage_secs):
    """An HTTP tool, a native action and a named call begin during the outage, each in a story."""
    receiver, tool = org.receiver(deduplicates=False), org.receiver(deduplicates=False)
    define(org, receiver, callers=["agent:payer"])
    arguments = {"event_type": "noted", "entity_type": "note", "entity_id": "1", "store_id": org.id}
    actions = REFUND | {"note": {"action": "append_event", "arguments": arguments}}
    org.apply(agents=[agent("payer", "tool-caller", actions=actions, tools={"ship": {"kind": "http", "url": tool.url}})])
    org.api("POST", "agents/payer/suspend", {})
    contents = [pay(1), {"tool": "note", "arguments": {}}, {"tool": "ship", "arguments": {}}]
    sends = [action("send_to_agent", agent="payer", content=content) for content in contents]
    org.apply(triggers=[trigger("order", "shop.order", *sends)])
    org.emit("order")
    org.drain(len(contents))
    send(org, "payer", pay(2))
    with database_down(org.site):
        org.api("POST", "agents/payer/resume", {})
        # Nothing may happen during this time, so there is no state to wait for.
        time.sleep(outage_secs)
    org.site.wait_until_ready()
    until("both payments", lambda: [made["state"] for made in calls(org)] == ["succeeded"] * 2)
    until("the native action", lambda: org.events("noted", org.id))
    until("the tool call", tool.effects)
    check(len(receiver.effects()) == 2 and len(tool.effects()) == 1, "a call was repeated")
    check(not letters(org), f"the outage left dead letters: {letters(org)}")


def episode_alone_calls_wait_for_the_database(org):
    outlast(org, 3)
    yield


episode_alone_calls_wait_for_the_database.topologies = ("postgres-cluster",)


def episode_alone_calls_outlast_a_long_outage(org):
    outlast(org, 330)
    yield


episode_alone_calls_outlast_a_long_outage.topologies = ("postgres-cluster",)
episode_alone_calls_outlast_a_long_outage.not_in_ci = "it waits for more than five minutes"


def episode_alone_a_subscription_ends_with_its_agent(org):
    site = org.site
    listener = agent("listener", "echo", events=["shop.order"])
    org.apply(agents=[listener])
    with database_down(site):
        org.api("DELETE", "agents/listener")
        for node in site.nodes:
            node.kill()
    for node in site.nodes:
        node.start()
    site.wait_until_ready()
    org.apply(agents=[listener])
    yield
    for _ in range(3):
        org.emit("order")
    org.drain(3)
    check(len(org.deliveries()) == 3, f"three events have {len(org.deliveries())} deliveries")


episode_alone_a_subscription_ends_with_its_agent.topologies = ("postgres-cluster",)


def episode_alone_a_cancelled_wait_acknowledges_nothing(org):
    site, receiver = org.site, org.receiver(deduplicates=False)
    define(org, receiver)
    ends(org, call(org, 1), "succeeded")
    headers = {"X-API-Key": ADMIN_KEY, "X-Organization-ID": org.id}
    body = {"arguments": {"amount": 2}, "idempotency_key": "2"}
    site.database.kill(site.database.standby)
    try:
        with ThreadPoolExecutor() as pool:
            # The repetitions find what the first request has committed locally.
            for _ in range(3):
                response = pool.submit(site.nodes[0].request, "POST", "/api/v1/actions/refund/calls", body, headers)
                while not wait([response], timeout=0.1).done:
                    client(site.database, "psql", "-c", CANCEL_WAITS)
                check(response.result()[0] != 200, f"acknowledged without a standby: {response.result()}")
        sent(receiver, 1)
    finally:
        site.database.launch(site.database.standby)
    site.wait_until_ready()
    yield
    ends(org, call(org, 2), "succeeded")
    sent(receiver, 1, 2)


episode_alone_a_cancelled_wait_acknowledges_nothing.topologies = ("postgres-cluster",)
