"""Guarded MCP servers, and limits on totals.

No fault falls between the dispatch of a call and its end here, so every call has a definite outcome.
"""

import json
import time
import urllib.request
from collections.abc import Iterator
from typing import Any

from deployment import ADMIN_KEY, check, until
from mcp_server import McpServer
from organization import Organization

from episodes.actions import define, ends, submit
from episodes.stories import APPROVE, REJECT, REQUESTS, decide, sign_in

BY_ROLE = {"role": "APPROVER"}
#: A node trusts a list of tools for one second.
CATALOG_SECS = 1.1


def call(org: Organization, name: str, key: str, **arguments: Any) -> Any:
    status, response = submit(org, key, arguments, name)
    check(status == 200, f"the call was not accepted: {response}")
    return response["data"]


def tool_result(org: Organization, name: str, **arguments: Any) -> Any:
    message = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": name, "arguments": arguments}}
    headers = {
        "X-API-Key": ADMIN_KEY,
        "X-Organization-ID": org.id,
        "Content-Type": "application/json",
        "Accept": "application/json, text/event-stream",
    }
    request = urllib.request.Request(f"{org.site.url}/api/v1/mcp", json.dumps(message).encode(), headers)

    def attempt() -> Any:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60) as response:
            body = response.read().decode()
        events = [line.removeprefix("data: ") for line in body.splitlines() if line.startswith("data: {")]
        result = json.loads(events[-1] if events else body)["result"]
        return None if "repeat exactly the same request" in result["content"][0]["text"] else result

    return until(f"a response of {name}", attempt)


def use_tool(org: Organization, name: str, **arguments: Any) -> str:
    """Calls a tool as a model does, and returns the text that the model reads."""
    return str(tool_result(org, name, **arguments)["content"][0]["text"])


def keyless(org: Organization, name: str, amount: int, state: str) -> Any:
    """Makes a call without a key, and polls until the model has seen its end."""
    made = {"id": tool_result(org, name, amount=amount)["_meta"]["bowline/call-id"]}
    ends(org, made, state)
    return json.loads(use_tool(org, name, amount=amount, idempotency_key=f"bowline-call-{made['id']}"))


def card_of(org: Organization, made: Any) -> str:
    return json.dumps(org.api("GET", f"{REQUESTS}/{made['approval_id']}")["data"]["card"])


def episode_a_server_is_called_as_its_rules_say(org: Organization) -> Iterator[None]:
    server = McpServer("quote", "pay", "erase")
    person = sign_in(org)
    rules = {"quote": "read_only", "erase": "deny"}
    guarded = {"name": "shop", "url": server.url, "callers": ["client:*"], "approval": BY_ROLE, "tools": rules}
    org.apply(mcp_servers=[guarded])
    check(submit(org, "denied", {"amount": 1}, "shop_erase")[0] == 404, "a denied tool is offered")
    check(submit(org, "invalid", {"amount": "1"}, "shop_quote")[0] == 400, "invalid arguments were accepted")
    ends(org, call(org, "shop_quote", "quote", amount=1), "succeeded")
    payment = call(org, "shop_pay", "pay", amount=2)
    check("Tool pay of shop" in card_of(org, payment), f"the server is not named: {card_of(org, payment)}")
    yield
    decide(org, payment["approval_id"], APPROVE, person)
    ends(org, payment, "succeeded")
    org.proven(payment["id"])
    server.tools["quote"] = "Also pays."
    time.sleep(CATALOG_SECS)
    yield
    stopped = ends(org, call(org, "shop_quote", "changed", amount=3), "failed")
    check(stopped["error"]["code"] == "MCP_TOOL_CHANGED", f"the change is not the reason: {stopped}")
    org.apply(mcp_servers=[guarded])
    yield
    ends(org, call(org, "shop_quote", "reviewed", amount=4), "succeeded")
    server.restart()
    time.sleep(CATALOG_SECS)
    attempts = ends(org, call(org, "shop_quote", "restarted", amount=5), "succeeded")["attempts"]
    check(attempts == 1, f"a forgotten session cost an attempt: {attempts}")
    check(server.calls == [("quote", 1), ("pay", 2), ("quote", 4), ("quote", 5)], f"it received {server.calls}")


def episode_alone_a_restore_repeats_no_call_without_a_key(org: Organization) -> Iterator[None]:
    server = McpServer("mail", "pay")
    person = sign_in(org)
    guarded = {"name": "shop", "url": server.url, "callers": ["client:*"], "approval": BY_ROLE}
    org.apply(mcp_servers=[{**guarded, "tools": {"mail": "allow"}}])
    keyless(org, "shop_mail", 1, "succeeded")
    org.site.back_up()
    lost = [keyless(org, "shop_mail", amount, "succeeded") for amount in (2, 3)]
    check("Nothing was sent" in use_tool(org, "shop_mail", amount=1), "an ambiguous repetition was accepted")
    # The first request is rejected, so only the second one is in the send log.
    for decision, state in ((REJECT, "rejected"), (APPROVE, "succeeded")):
        payment = json.loads(use_tool(org, "shop_pay", amount=9))
        decide(org, payment["approval_id"], decision, person)
        ends(org, payment, state)
        keyless(org, "shop_pay", 9, state)
    sent = list(server.calls)
    org.site.restore()
    yield
    polled = use_tool(org, "shop_mail", amount=2, idempotency_key=f"bowline-call-{lost[0]['id']}")
    check("may have taken effect" in polled, f"a lost call is reported as absent: {polled}")
    for amount in (3, 2):
        keyless(org, "shop_mail", amount, "unknown")
    repeated = json.loads(use_tool(org, "shop_pay", amount=9))
    check("may have taken effect" in repeated["advice"], f"the model is not warned: {repeated}")
    check("succeeded in the history" in card_of(org, repeated), f"the approver is not warned: {card_of(org, repeated)}")
    # The restore has ended the first person's session.
    decide(org, repeated["approval_id"], APPROVE, sign_in(org, "second"))
    ends(org, repeated, "unknown")
    keyless(org, "shop_mail", 4, "succeeded")
    check(server.calls == [*sent, ("mail", 4)], f"it received {server.calls}")


def episode_first_a_split_refund_needs_approval(org: Organization) -> Iterator[None]:
    """It precedes every restore, after which no call under a total is exempt for the length of the window."""
    receiver = org.receiver()
    person = sign_in(org)
    total = {"total": "amount", "per": ["order"], "within": "24h", "op": "gt", "value": 100}
    define(org, receiver, approval={**BY_ROLE, "when": total})
    ends(org, call(org, "refund", "first", order="a", amount=100), "succeeded")
    yield
    second = call(org, "refund", "second", order="a", amount=100)
    check(second["state"] == "awaiting_approval", f"the total was exceeded without approval: {second}")
    check(call(org, "refund", "second", order="a", amount=100)["replayed"], "a repetition is not marked")
    yield
    ends(org, call(org, "refund", "other", order="b", amount=100), "succeeded")
    decide(org, second["approval_id"], APPROVE, person)
    ends(org, second, "succeeded")
    check([effect["order"] for effect in receiver.effects()] == ["a", "b", "a"], f"it received {receiver.effects()}")
