#!/usr/bin/env python3
"""Computes vectors.json from docs/reference/proof-formats.md, without any code of the node.

Run `python3 vectors.py > vectors.json`; it needs only Python 3.10. `--random COUNT` prints seeded random histories instead.
"""

import argparse
import hashlib
import json
import struct
from functools import cache
from random import Random
from typing import Any
from uuid import UUID

from replay import NODE_AGENT, InvalidRecord, Json, Request, digest, payload_hash

APPROVAL, TENANT, OTHER, SEQUENCER = (str(UUID(int=number)) for number in range(1, 5))
STORE = "626f776c-696e-8000-8000-617070726f76"
TIME = "2025-01-01T00:00:00.123+00:00"
ZERO = bytes(32)
ROLES = {"rita": ["REQUESTER"], "finn": ["FINANCE"], "faye": ["FINANCE", "REQUESTER"], "cleo": ["CFO"], "ada": ["ADMIN"]}
ROLES |= {"zoë": [], "api_key": ["MACHINE"], "clock": [], "node": []}
MACHINES = ("api_key", "clock", "node")


def sha256(*parts: bytes) -> bytes:
    return hashlib.sha256(b"".join(parts)).digest()


def sized(value: str) -> bytes:
    return struct.pack(">I", len(value.encode())) + value.encode()


def prefixed(value: bytes) -> str:
    return "0x" + value.hex()


# Ed25519 (RFC 8032). A signer's seed is the SHA-256 of its name.

P = 2**255 - 19
ORDER = 2**252 + 27742317777372353535851937790883648493
D = -121665 * pow(121666, -1, P)
BASE = 15112221349535400772501151409588531511454012693041857206046113283949847762202, 4 * pow(5, -1, P) % P


def add(a: tuple[int, int], b: tuple[int, int]) -> tuple[int, int]:
    t = D * a[0] * b[0] * a[1] * b[1] % P
    return (a[0] * b[1] + a[1] * b[0]) * pow(1 + t, -1, P) % P, (a[1] * b[1] + a[0] * b[0]) * pow(1 - t, -1, P) % P


@cache
def doubled(times: int) -> tuple[int, int]:
    return add(doubled(times - 1), doubled(times - 1)) if times else BASE


@cache
def point(scalar: int) -> bytes:
    total = 0, 1
    for bit in range(255):
        total = add(total, doubled(bit)) if scalar >> bit & 1 else total
    return (total[1] | (total[0] & 1) << 255).to_bytes(32, "little")


def secret(name: str) -> tuple[int, bytes]:
    expanded = hashlib.sha512(sha256(name.encode())).digest()
    return int.from_bytes(expanded[:32], "little") & (1 << 254) - 8 | 1 << 254, expanded[32:]


def public(name: str) -> bytes:
    return point(secret(name)[0])


def sign(name: str, message: bytes) -> bytes:
    def reduced(prefix: bytes) -> int:
        return int.from_bytes(hashlib.sha512(prefix + message).digest(), "little") % ORDER

    scalar, prefix = secret(name)
    nonce = reduced(prefix)
    return point(nonce) + ((nonce + reduced(point(nonce) + public(name)) * scalar) % ORDER).to_bytes(32, "little")


# Approval histories.


def named(name: str) -> Json:
    return {"id": NODE_AGENT if name in MACHINES else str(UUID(bytes=sha256(name.encode())[:16])), "name": name}


def affiliation(manager: str, department: str | None = "sales") -> Json:
    return {"manager": named(manager)["id"], "department": department}


def rule(source: int, target: int, *roles: str, **more: Any) -> Json:
    members = {"fromState": source, "toState": target, "name": "Decide", "requiredRoles": sorted(roles)}
    return members | {"conditions": [], "quorum": 1, "fourEyes": True} | more


def workflow(*rules: Json, ends: tuple[str, ...] = ("Approved", "Rejected", "Cancelled"), **more: Any) -> Json:
    states = [
        {"id": number, "name": name, "isInitial": number == 0, "isTerminal": number >= 10, "outcome": "approved"}
        for number, name in [*enumerate(("Draft", "Review", "Senior")), *enumerate(ends, 10)]
    ]
    states[1]["escalateTo"] = 2
    for state in states:
        state["outcome"] = {"Rejected": "rejected", "Cancelled": "cancelled"}.get(str(state["name"]), "approved")
    return {"name": "Claim", "description": "", "states": states, "transitions": rules, "slaDays": 7, "escalationDays": 14} | more


class History:
    def __init__(self, name: str, definition: Json, requester: str = "rita", legacy: bool = False, head: bool = True) -> None:
        self.name, self.legacy = name, legacy
        self.is_affiliated = any("approvers" in one for one in definition["transitions"])
        seen: Json = {"version": 0, "visit": 0, "workflow": digest(definition), "documents": []}
        action: Json = {"type": "start", "workflowId": OTHER, "workflowVersion": 1, "definition": definition}
        action |= {"title": "Taxi", "data": {"amount": 12.5}}
        start = self.record(requester, action, seen | ({"head": prefixed(ZERO)} if head else {}))
        self.request = Request(APPROVAL, start, TIME)
        self.steps: list[Json] = [{"record": start, "status": "DRAFT"}]

    def record(self, who: str, action: Json, seen: Json) -> Json:
        name, _, absent = who.partition(" for ")
        actor = {"roles": ROLES[name], "key": prefixed(public(name)), "method": name if name in MACHINES else "password"}
        record = {"actor": named(name) | actor, "seen": seen, "action": action}
        if absent:
            record["onBehalfOf"] = named(absent) | {"roles": ROLES[absent]}
        if self.is_affiliated and name not in MACHINES:
            record["affiliation"] = affiliation("finn", "board" if (absent or name) == "cleo" else "sales")
        return record

    def act(self, who: str, kind: str, wallet: bool = False, stale: Json | None = None, **members: Any) -> "History":
        record = self.record(who, {"type": kind} | members, self.request.seen(self.legacy) | (stale or {}))
        if wallet:
            decision = ", ".join(str(members[name]) for name in ("toState", "comment") if name in members)
            text = f"Casper Message:\nApproval {APPROVAL}\nDecision of {record['actor']['name']}: state {decision}\n"
            text += "SHA-256 of the record: " + digest(record | {"seen": self.request.seen(True)})[2:]
            record["wallet"] = {"publicKey": "01" + public("wallet").hex(), "signature": sign("wallet", text.encode()).hex()}
        try:
            self.request.apply(record, TIME)
            self.steps.append({"record": record, "status": self.request.status()})
        except InvalidRecord:
            self.steps.append({"record": record, "status": None})
        return self

    def vote(self, target: int, *voters: str, **more: Any) -> "History":
        for who in voters:
            self.act(who, "transition", toState=target, **more)
        return self

    def reassign(self, who: str, stand_in: str, **more: Any) -> "History":
        return self.act(who, "reassign", approvers=[named(stand_in)], reason="Leave", **more)

    def attach(self, who: str, name: str) -> "History":
        return self.act(who, "document", name=name, sha256=prefixed(sha256(name.encode())), bytes=len(name))

    def send(self) -> "History":
        deploy: Json = {"chain": "casper", "transaction": prefixed(ZERO), "madeAt": TIME, "expiresAt": TIME}
        return self.act("node", "send", fingerprint=self.request.fingerprint(), **deploy)

    def settle(self, kind: str) -> "History":
        members = {"registered": {"block": digest(1), "number": "7"}, "refused": {"block": digest(1), "problem": "Full"}}
        return self.act("node", "settle", transaction=prefixed(ZERO), settled={"type": kind} | members.get(kind, {}))

    def json(self) -> Json:
        return {"name": self.name, "steps": self.steps}


def submitted(name: str, *rules: Json, **more: Any) -> History:
    return History(name, workflow(rule(0, 1, "REQUESTER"), *rules, **more)).vote(1, "rita")


def histories() -> list[History]:
    two, cfo = rule(1, 10, "FINANCE", quorum=2), rule(1, 10, "CFO")
    small = rule(1, 10, conditions=[{"field": "/amount", "op": "lte", "value": 10}])
    simple = workflow(rule(0, 1, "REQUESTER"), cfo)
    stale = submitted("each member of seen is checked", cfo)
    for name, value in {"version": 1, "visit": 1, "documents": [digest(0)], "workflow": 0, "head": 0, "data": 0}.items():
        stale.vote(10, "cleo", stale={name: value or digest(0)})
    return [
        stale,
        submitted("a person counts once", two).vote(10, "zoë", "finn", "finn", "zoë for finn", "zoë for faye"),
        submitted("withdrawn votes and votes before a document do not count", two).vote(10, "finn").act("finn", "withdraw")
        .vote(10, "faye").attach("finn", "b").attach("rita", "b").attach("rita", "a").vote(10, "finn", "faye"),
        submitted("conditions, reopening and four eyes", small, rule(1, 11)).vote(10, "finn").vote(11, "finn")
        .act("finn", "resubmit").act("rita", "resubmit").act("rita", "change", data={"amount": 10}).vote(1, "faye", "rita")
        .act("rita", "change", data={}).vote(10, "rita", "finn"),
        submitted("distinct approvers", rule(1, 2), rule(2, 10), distinctApprovers=True).vote(2, "finn").vote(10, "finn", "faye"),
        submitted("a stand-in fills one seat", two, cfo).reassign("finn", "zoë").reassign("ada", "zoë", rules=[1, 2])
        .reassign("ada", "zoë", rules=[1]).vote(10, "zoë", "finn"),
        submitted("a reassignment without a list opens every rule", two, cfo).reassign("ada", "zoë").vote(10, "zoë"),
        submitted("a list voids provisional votes", two, cfo | {"quorum": 2}).reassign("ada", "zoë").vote(10, "zoë")
        .reassign("ada", "zoë", rules=[1]).vote(10, "cleo", "finn"),
        submitted("a new manager", rule(1, 10, approvers="manager")).act("ada", "reroute", affiliation=affiliation("ada"))
        .act("node", "reroute", affiliation=affiliation("faye")).vote(10, "finn", "faye"),
        submitted("a new department", rule(1, 10, approvers="department", quorum=2)).vote(10, "cleo", "finn")
        .act("node", "reroute", affiliation=affiliation("finn", "board")).vote(10, "faye", "cleo"),
        submitted("deadlines and cancellation", cfo).act("clock", "escalate", toState=2).act("clock", "breach")
        .act("clock", "escalate", toState=2).act("ada", "cancel", reason="Late").act("rita", "comment", text="Why?"),
        submitted("an assignment gives no vote", cfo).act("rita", "assign", person=named("finn")["id"], name="finn")
        .act("rita", "assign_role", role="FINANCE").vote(10, "finn"),
        submitted("a wallet", cfo | {"needsWallet": True}).vote(10, "cleo").vote(10, "cleo", wallet=True, comment="Fine"),
        submitted("registration", cfo, onChain=True).attach("rita", "a").send().vote(10, "cleo").send().settle("expired").send()
        .settle("registered").send().settle("lost"),
        submitted("an unclear outcome", cfo, ends=("Done", "Closed")).vote(10, "cleo"),
        History("legacy records reserve nothing", simple, legacy=True, head=False).vote(1, "faye").vote(10, "cleo"),
        History("an extended workflow has no legacy records", simple | {"requireVersion": True}, legacy=True).vote(1, "rita"),
    ]


def random_history(seed: int) -> History:
    random = Random(seed)

    def pick(*items: Any) -> Any:
        return random.choice(items)

    legacy, rules = seed % 4 == 0, []
    edges = [(0, 1), (0, pick(2, 11, 12)), (1, 2), (1, 10), (2, 10), (1, 11), (2, pick(0, 1)), (pick(1, 2), 12)]
    for source, target in edges + ([] if legacy else [(1, 2), (1, 10), (2, 10)]):
        more = {} if legacy else pick({}, {}, {"approvers": pick("manager", "department")}, {"requesterOnly": pick(True, False)})
        condition = {"field": pick("/amount", "amount.0"), "op": pick("exists", "eq", "ne", "lt", "gte"), "value": 1}
        more |= pick({}, {}, {"quorum": 2}, {"quorum": 2}, pick({"conditions": [condition]}, {"needsWallet": True}))
        roles = random.sample(["REQUESTER", "FINANCE", "CFO", "MACHINE"], pick(0, 1, 2))
        rules.append(rule(source, target, *roles, fourEyes=pick(True, False), **more))
    more = {} if legacy else pick({"distinctApprovers": True}, {"documentRoles": ["CFO"]}, {"explicitOutcomes": True})
    ends = pick("Approved", "Done", "Declined"), pick("Rejected", "rejected ", "Closed"), pick("Cancelled", "canceled", "Expired")
    requester, staff = pick("rita", "faye", "api_key"), [name for name in ROLES if name not in MACHINES]
    history = History(f"seed {seed}", workflow(*rules, ends=ends, onChain=True, **more), requester)
    for _ in range(50):
        history.legacy = legacy and pick(True, False)
        who, exits = pick(*staff, requester, "api_key", " for ".join(random.sample(staff, 2))), history.request.exits()
        data = {"amount": pick(0, 1, "1", True, None, [1])}
        match pick(0, 1, 2) if history.request.outcome() else random.randrange(24):
            case 0:
                history.act(pick(who, requester), "resubmit", **pick({}, {"data": data}))
            case 1:
                history.send()
            case 2:
                history.settle(pick("registered", "refused", "expired", "lost"))
            case 3:
                history.act(pick(who, requester), "change", data=data)
            case 4:
                history.attach(who, pick("a", "b"))
            case 5 | 6:
                history.reassign(pick(who, "ada"), pick(*staff), **pick({}, {"rules": sorted({pick(*exits), pick(0, *exits)})}))
            case 7:
                history.act("node", "reroute", affiliation=affiliation(pick(*staff), pick("sales", "board", None)))
            case 8:
                history.act(pick(who, "clock"), "breach").act("clock", "escalate", toState=pick(2, 10))
            case 9:
                history.act(who, "withdraw")
            case 10 if seed % 5 == 0:
                history.act(who, "cancel", reason="Obsolete")
            case _:
                chosen = pick(*exits.values())
                history.vote(chosen["toState"], who, wallet="needsWallet" in chosen and pick(True, False))
    return history


# Approval proofs.


def levels_of(leaves: list[bytes], domain: bytes) -> list[list[bytes]]:
    if len(leaves) == 1:
        return [leaves]
    pairs = [leaves[at : at + 2] for at in range(0, len(leaves), 2)]
    return [leaves, *levels_of([sha256(domain, *pair) if len(pair) == 2 else pair[0] for pair in pairs], domain)]


def path_of(levels: list[list[bytes]], index: int) -> list[str]:
    return [prefixed(level[index >> depth ^ 1]) for depth, level in enumerate(levels) if index >> depth ^ 1 < len(level)]


def sequenced(record: Json, number: int, changes: Json) -> tuple[Json, bytes]:
    """An event with its receipt, and its leaf."""
    ending = {"start": "started", "transition": "transition", "reassign": "reassigned"}[record["action"]["type"]]
    ids = {"tenant_id": TENANT, "store_id": STORE, "event_id": str(UUID(int=number)), "source_agent_id": record["actor"]["id"]}
    texts = {"entity_type": "approval", "entity_id": APPROVAL, "event_type": f"approval.{ending}", "created_at": TIME}
    event: Json = {"ves_version": 1, **ids, "agent_key_id": 1, **texts, "payload_kind": 0, "payload": record, **changes}
    raw, one, position = [UUID(event[name]).bytes for name in ids], struct.pack(">I", 1), struct.pack(">Q", number)
    plain = bytes.fromhex(payload_hash(record)[2:])
    signed = sha256(b"VES_EVENTSIG_V1", one, *raw, one, *(sized(event[name]) for name in texts), bytes(4), plain, ZERO)
    signature = sign(record["actor"]["name"], signed)
    receipt = sha256(b"VES_RECEIPT_V1", *raw[:3], position, signed)
    attested = sha256(b"BOWLINE_RECEIPT_V2", receipt, sized(TIME), UUID(SEQUENCER).bytes, one)
    event |= {
        "payload_plain_hash": prefixed(plain), "payload_cipher_hash": prefixed(ZERO), "agent_signature": prefixed(signature),
        "sequence_number": number, "sequenced_at": TIME,
        "receipt": {
            "sequencerId": SEQUENCER, "eventId": event["event_id"], "sequenceNumber": number, "sequencedAt": TIME,
            "receiptHash": receipt.hex(), "signatureAlg": "ed25519", "sequencerSignature": sign("sequencer", receipt).hex(),
            "sequencerKeyVersion": 1, "receiptSignatureScheme": 1, "tenantId": TENANT, "storeId": event["store_id"],
            "attestation": {"version": 2, "hash": attested.hex(), "signature": sign("sequencer", attested).hex()},
        },
    }
    return event, sha256(b"VES_LEAF_V1", *raw[:2], position, signed, signature)


def proof(name: str, history: History, version: int = 1, **changes: str) -> Json:
    events = [sequenced(step["record"], number, changes) for number, step in enumerate(history.steps, 1)]
    count, depth, store = len(events), (len(events) - 1).bit_length(), changes.get("store_id", STORE)
    levels = levels_of([leaf for _, leaf in events] + [sha256(b"VES_PAD_LEAF_V1")] * (2**depth - count), b"VES_NODE_V1")
    root, stream = levels[-1][0], sha256(b"VES_STREAM_V1", UUID(TENANT).bytes, UUID(store).bytes)
    commitment = {
        "batch_id": OTHER, "tenant_id": TENANT, "store_id": store, "ves_version": 1, "tree_depth": depth, "leaf_count": count,
        "padded_leaf_count": 2**depth, "merkle_root": root.hex(), "prev_state_root": ZERO.hex(),
        "new_state_root": sha256(b"VES_STATE_ROOT_V1", stream, ZERO, root, struct.pack(">QQI", 1, count, count)).hex(),
        "sequence_start": 1, "sequence_end": count, "committed_at": TIME,
    }
    proven = [{"event": events[at][0], "batch_id": OTHER, "leaf_index": at, "path": path_of(levels, at)} for at in range(count)]
    file = {
        "format": f"bowline-approval-proof/{version}", "approval_id": APPROVAL, "events": proven, "commitments": [commitment],
        "sequencer_keys": {"1": prefixed(public("sequencer"))},
    }
    return {"name": name, "status": None if changes else history.steps[-1]["status"], "file": file}


def proofs() -> list[Json]:
    def pending() -> History:
        return submitted("", rule(1, 10, "CFO"))

    approved = pending().vote(10, "cleo")
    return [
        proof("approved", approved),
        proof("approved by a stand-in", pending().reassign("ada", "zoë", rules=[1]).vote(10, "zoë"), 3),
        proof("a voter without the role", pending().vote(10, "finn")),
        proof("a client's store", approved, store_id=OTHER),
        proof("another approval's events", approved, entity_id=OTHER),
        proof("another agent than the actor", approved, source_agent_id=OTHER),
    ]


# Blocks.

CONTRACT, ACCOUNT, RECIPIENT = "acc://counter.acme", "acc://alice.acme/a", "acc://bob.acme/b"


def receipt(index: int, error: str | None) -> Json:
    """A failure, or a success with one event and one operation of each kind."""
    transaction, parties = sha256(bytes([index])), sized(CONTRACT) + sized(ACCOUNT)

    def encoded(message: str) -> bytes:
        start = struct.pack(">B32sIQQ?", 1, transaction, index, 1234, 3702, error is None)
        if error:
            return start + struct.pack(">i", -33008) + sized(message) + bytes(8)
        events = struct.pack(">I", 1) + sized(CONTRACT) + sized("counted") + sized("5")
        tails = sized("entry"), sized(RECIPIENT) + struct.pack(">Q", 10), sized(RECIPIENT)
        operations = b"".join(bytes([kind]) + parties + tail for kind, tail in enumerate(tails))
        return start + sized("ok") + events + struct.pack(">I", 3) + operations

    fields = {"transaction": transaction.hex(), "index": index, "gas_used": 1234, "fee": 3702, "error": error}
    hashed = prefixed(sha256(b"BOWLINE_CHAIN_RECEIPT_V1", encoded("")))
    return {"fields": fields, "bytes": encoded(error or "").hex(), "hash": hashed}


def header(receipts_root: bytes, count: int) -> Json:
    fields = {
        "height": 42, "previous": sha256(b"previous"), "transactions_root": sha256(b"transactions") if count else ZERO,
        "receipts_root": receipts_root, "state_root": sha256(b"state"), "schedule": 2, "time_ns": 1_700_000_000 * 10**9,
        "epoch": 7, "sequencer": public("sequencer"), "transactions": count, "gas_used": 1234 * count,
    }
    body = struct.pack(">B64sQ32s32s32s32sIqQ32sIQ", 1, b"vectors", *fields.values())
    hashed = sha256(b"BOWLINE_CHAIN_HEADER_V1", body)
    shown = {name: prefixed(value) if isinstance(value, bytes) else value for name, value in fields.items()}
    return {"fields": {"chain": "vectors", **shown}, "bytes": (body + sign("sequencer", hashed)).hex(), "hash": prefixed(hashed)}


def blocks() -> Json:
    receipts = [receipt(0, None), receipt(1, "out of gas"), receipt(2, None)]
    levels = levels_of([sha256(b"\0", bytes.fromhex(one["hash"][2:])) for one in receipts], b"\1")
    signed = header(levels[-1][0], len(receipts))

    def call(name: str, valid: bool, at: int, stated: Json | None = None, **changes: Any) -> Json:
        own, fields = receipts[at], receipts[at]["fields"]
        evidence = {"header": signed["bytes"], "receipt": own["bytes"], "receipt_hash": own["hash"], "index": at}
        payload = {
            "contract": CONTRACT, "entry": "count", "args": None, "transaction": fields["transaction"], "height": 42,
            "returned": None if fields["error"] else b"ok".hex(), "error": fields["error"], "emitted": [],
            "evidence": evidence | {"path": path_of(levels, at)} | changes,
        }
        return {"name": name, "valid": valid, "payload": payload | (stated or {})}

    calls = [
        call("a success", True, 0),
        call("a failure", True, 1),
        call("a leaf without a sibling", True, 2),
        call("another message", True, 1, receipt=receipt(1, "no gas")["bytes"]),
        call("only the hash", True, 0, {"returned": None}, receipt=None),
        call("a failure stated as a success", False, 1, {"error": None}),
        call("other return data", False, 0, {"returned": "00"}),
        call("another transaction", False, 0, {"transaction": ZERO.hex()}),
        call("another height", False, 0, {"height": 43}),
        call("an index beyond the block", False, 0, index=4),
        call("a path that is too long", False, 2, path=path_of(levels, 2) * 2),
        call("a trailing byte", False, 0, receipt=receipts[0]["bytes"] + "00"),
        call("another header's signature", False, 0, header=signed["bytes"][:530] + header(ZERO, 0)["bytes"][530:]),
    ]
    return {"headers": [header(ZERO, 0), signed], "receipts": receipts, "calls": calls}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--random", type=int, metavar="COUNT")
    count = parser.parse_args().random
    vectors: Json = {"approval_id": APPROVAL, "time": TIME}
    vectors["histories"] = [one.json() for one in (map(random_history, range(count)) if count else histories())]
    if not count:
        vectors |= {"sequencer_key": prefixed(public("sequencer")), "proofs": proofs(), **blocks()}
    text = json.dumps(vectors, separators=(",", ":"))
    for start in ('{"record"', '{"event"', '{"fields"', '{"name"'):
        text = text.replace("[" + start, "[\n" + start).replace("," + start, ",\n" + start)
    print(text)


if __name__ == "__main__":
    main()
