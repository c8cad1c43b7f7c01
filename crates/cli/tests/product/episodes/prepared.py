"""Prepared requests and their callers: reviews by role, call-only keys, revocation and protected destinations.

The organization's audit compares each received request with the approved one.
"""

import uuid
from collections.abc import Iterator

from deployment import check
from organization import Organization, action, trigger

from episodes.actions import call, define, ends, submit, writer
from episodes.stories import APPROVE, decide, sign_in

BY_ROLE = {"role": "APPROVER", "expires": "7d"}


def call_only_key(org: Organization, agent_id: str) -> tuple[dict[str, str], str]:
    """The headers of a new key, and its prefix."""
    made = org.api("POST", f"agents/{agent_id}/api-keys", {"tenantId": org.id, "callOnly": True})
    return {"X-API-Key": made["apiKey"]}, made["keyHashPrefix"]


def unadopted(org: Organization, url: str) -> list[str]:
    """The names of the triggers that reach a destination without an administrator's consent."""
    definition = {**action("rest", url=url), "secrets": {}, "callers": [], "approval": BY_ROLE}
    return [one["name"] for one in org.api("POST", "actions/refund/check", definition)["unadopted"]]


def episode_the_approved_request_arrives(org: Organization) -> Iterator[None]:
    receiver = org.receiver()
    person = sign_in(org)
    form = {"Content-Type": "application/x-www-form-urlencoded"}
    define(org, receiver, "purge", approval=BY_ROLE, config={"method": "DELETE", "url": receiver.url + "records"})
    define(org, receiver, "charge", approval=BY_ROLE, config={"url": receiver.url + "c/{{ id }}", "headers": form})
    check(submit(org, "none", {}, "charge")[0] == 400, "a call that makes no request was accepted")
    for name, arguments in [("purge", {"ids": [7]}), ("charge", {"id": "c 1", "metadata": {"order": "o&1"}})]:
        made = submit(org, name, arguments, name)[1]["data"]
        yield
        decide(org, made["approval_id"], APPROVE, person)
        yield
        ends(org, made, "succeeded")
        org.proven(made["id"])
    check(receiver.effects() == [{"ids": [7]}, {"metadata[order]": "o&1"}], f"it received {receiver.effects()}")


def episode_a_caller_has_no_way_around(org: Organization) -> Iterator[None]:
    receiver = org.receiver()
    person = sign_in(org)
    agent_id = str(uuid.uuid4())
    stolen, prefix = call_only_key(org, agent_id)
    _, write_key = writer(org)
    earlier = org.api("POST", "triggers", trigger("earlier", "x", action("rest", url=receiver.url)), write_key)["data"]
    define(org, receiver, approval=BY_ROLE, callers=["client:support"], clients={"support": agent_id})
    bypass = trigger("bypass", "x", action("rest", url=receiver.url))
    for headers in (stolen, write_key):
        check(org.request("POST", "triggers", bypass, headers)[0] == 403, "a trigger reaches a guarded receiver")
    test = f"triggers/{earlier['id']}/actions/{earlier['actions'][0]['id']}/test"
    check(org.request("POST", test, {}, write_key)[0] == 403, "a test reaches a guarded receiver")
    check(unadopted(org, receiver.url) == ["earlier"], "the earlier trigger is not reported")
    org.cli("triggers", "adopt", earlier["id"])
    check(unadopted(org, receiver.url) == [], "the adopted trigger is still reported")
    forged = call(org, 1, headers=stolen)
    yield
    org.api("DELETE", f"api-keys/{prefix}?tenant_id={org.id}")
    genuine = call(org, 2, headers=call_only_key(org, agent_id)[0])
    yield
    check(ends(org, forged, "cancelled")["error"]["code"] == "CALLER_REMOVED", "the revocation is not the reason")
    decide(org, genuine["approval_id"], APPROVE, person)
    ends(org, genuine, "succeeded")
    check(receiver.effects() == [{"amount": 2}], f"it received {receiver.effects()}")


def episode_an_audit_shows_a_raised_limit(org: Organization) -> Iterator[None]:
    receiver = org.receiver()
    person = sign_in(org)

    def limit(amount: int) -> None:
        define(org, receiver, approval={**BY_ROLE, "when": {"field": "amount", "op": "gt", "value": amount}})

    limit(100)
    ends(org, call(org, 50), "succeeded")
    reviewed = call(org, 500)
    yield
    decide(org, reviewed["approval_id"], APPROVE, person)
    ends(org, reviewed, "succeeded")
    limit(10_000)
    yield
    ends(org, call(org, 7_000), "succeeded")
    limit(100)
    yield
    report = org.audited("--strict", "--proven-calls", "--action", "refund", "--where", "amount>100")
    rows = [(one["arguments"]["amount"], one["approval"], len(one["decisions"])) for one in report["calls"]]
    check(rows == [(500, "approved", 1), (7_000, "exempt", 0)], f"the audit lists {rows}")
    limits = [change["rule"].split()[-1] for change in report["rule_changes"]]
    check(limits == ["100", "10000", "100"], f"the audit lists the changes {report['rule_changes']}")
