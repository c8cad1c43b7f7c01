"""Authenticated webhooks as real senders write them: each becomes an event or a dead letter."""

import base64
import hmac
import json
from urllib.parse import urlencode

from deployment import check
from organization import SECRET

from episodes.reorgs import configured


def signed(body):
    signature = f"sha256={hmac.digest(SECRET.encode(), body, 'sha256').hex()}"
    return {"X-Hub-Signature-256": signature, "X-GitHub-Event": "push", "X-GitHub-Delivery": "d" * 600}


def push(org, source, body, content_type="application/json"):
    return org.request("POST", source["path"], body, {**signed(body), "Content-Type": content_type})[0]


def episode_no_authenticated_message_vanishes(org):
    source = org.api("PUT", "inbound-sources/code", {"format": "github", "secret": SECRET})["data"]
    form = urlencode({"payload": json.dumps({"ref": "a b+é&=", "id": 2**63 - 1})}).encode()
    large, doubled = json.dumps({"text": "x" * 1_400_000}).encode(), b'{"a":1,"a":2}'
    statuses = [push(org, source, form, "application/x-www-form-urlencoded")]
    statuses += [push(org, source, body) for body in (large, doubled, b"\xff")]
    yield
    bodies = [event["payload"]["body"] for event in org.events("code.push", source["store_id"])]
    check(bodies == [{"ref": "a b+é&=", "id": str(2**63 - 1)}], f"{statuses}: the events are {bodies}")
    letters = [one["id"] for one in org.api("GET", f"dead-letters?tenant_id={org.id}")["data"]]
    org.request("POST", f"dead-letters/{letters[0]}/retry", {})
    kept = {base64.b64decode(org.api("GET", f"dead-letters/{one}")["payload"]["body_base64"]) for one in letters}
    check(kept == {large, doubled, b"\xff"}, f"{statuses}: {len(kept)} of 3 bodies were kept")
    report = org.site.cli("doctor", "--check", "inbound", exits=(0, 1))
    check("did not become events" in json.dumps(report), f"doctor does not report the source: {report}")


def episode_alone_a_rate_limited_github_message_is_kept(org):
    source = org.api("PUT", "inbound-sources/code", {"format": "github", "secret": SECRET})["data"]
    with configured(org.site, "api", {"rate_limits": {"per_minute": 2}}):
        bodies = [json.dumps({"n": n}).encode() for n in range(5)]
        statuses = [org.site.nodes[0].request("POST", source["path"], body, signed(body))[0] for body in bodies]
    yield
    kept = len(org.api("GET", f"dead-letters?tenant_id={org.id}")["data"])
    check(0 < statuses.count(429) == kept, f"{kept} messages were kept after {statuses}")
