"""Replays approval records as docs/reference/proof-formats.md specifies, without any code of the node.

It decides what the vectors expect. It assumes well-formed records and leaves signatures to its caller.
"""

import hashlib
import json
import operator
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]

NODE_AGENT = "626f776c-696e-8000-8000-636c6f636b00"
NAMED = {name: name for name in ("approved", "rejected", "cancelled", "expired")} | {"canceled": "cancelled"}
NEGATIVE = ("reject", "cancel", "deny", "denied", "declin", "refus", "expir", "withdrawn", "timed out", "not approved")
EXTENSIONS = {"fields", "requireVersion", "distinctApprovers", "documentRoles", "explicitOutcomes"}
EXTENSIONS |= {"slaHours", "escalationHours", "approvers", "requesterOnly"}
ORDERINGS = {"lt": operator.lt, "lte": operator.le, "gt": operator.gt, "gte": operator.ge}


class InvalidRecord(Exception):
    """The record does not meet a requirement. The request is unchanged."""


def require(condition: object) -> None:
    if not condition:
        raise InvalidRecord


def digest(value: object, domain: str = "") -> str:
    """H(value). The JSON is canonical for the vectors, which have ASCII member names and only short numbers."""
    text = json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False)
    return "0x" + hashlib.sha256((domain + text).encode()).hexdigest()


def payload_hash(record: Json) -> str:
    return digest(record, "VES_PAYLOAD_PLAIN_V1")


def principal(record: Json) -> Json:
    person: Json = record.get("onBehalfOf") or record["actor"]
    return person


def people(record: Json) -> set[str]:
    return {record["actor"]["id"], principal(record)["id"]}


def is_legacy(record: Json) -> bool:
    return "data" not in record["seen"]


def holds(condition: Json, data: Any) -> bool:
    field, op, value = condition["field"], condition["op"], condition["value"]
    pointer = [step.replace("~1", "/").replace("~0", "~") for step in field.split("/")[1:]]
    for step in pointer if field.startswith("/") else field.split("."):
        members = {str(index): item for index, item in enumerate(data)} if isinstance(data, list) else data
        if not isinstance(members, dict) or step not in members:
            return bool(op == "ne")
        data = members[step]
    are_numbers = {type(data), type(value)} <= {int, float}
    if op in ORDERINGS:
        return are_numbers and bool(ORDERINGS[op](data, value))
    is_equal = (are_numbers or type(data) is type(value)) and data == value
    return bool(op == "exists" or is_equal == (op == "eq"))


def outcome_of(definition: Json, state: Json) -> str | None:
    def named(one: Json) -> str | None:
        return NAMED.get(one["name"].strip().lower())

    if not state["isTerminal"]:
        return None
    if state["outcome"] != "approved" or "explicitOutcomes" in definition:
        return str(state["outcome"])
    others = [one for one in definition["states"] if one is not state]
    names = [state["name"]] + [rule["name"] for rule in definition["transitions"] if rule["toState"] == state["id"]]
    is_unclear = (
        any(one["isTerminal"] and one["outcome"] == "approved" and named(one) in (None, "approved") for one in others)
        or any(one.get("escalateTo") == state["id"] for one in others)
        or any(stem in name.lower() for stem in NEGATIVE for name in names)
    )
    return named(state) or ("undetermined" if is_unclear else "approved")


@dataclass
class Vote:
    target: int
    people: set[str]
    rules: set[int]
    provisional: set[int]


class Request:
    def __init__(self, approval_id: str, start: Json, time: str) -> None:
        self.id, self.title, self.data = approval_id, start["action"]["title"], start["action"]["data"]
        self.definition: Json = start["action"]["definition"]
        self.workflow = digest(self.definition)
        self.rules: list[Json] = self.definition["transitions"]
        self.states: dict[int, Json] = {state["id"]: state for state in self.definition["states"]}
        self.outcomes = {number: outcome_of(self.definition, state) for number, state in self.states.items()}
        self.initial = self.state = next(number for number, state in self.states.items() if state["isInitial"])
        self.requester: str = start["actor"]["id"]
        self.authors = people(start)
        self.affiliation: Json = start.get("affiliation", {})
        self.head = payload_hash(start) if "head" in start["seen"] else None
        self.version = self.visit = 1
        self.time = self.entered_at = time
        self.documents: Json = {}
        self.tiers: list[tuple[int, set[str]]] = []
        self.votes: list[Vote] = []
        self.assigned: set[str] = set()
        self.stand_ins: set[str] = set()
        self.listed: set[int] | None = None
        self.decided = self.late = self.escalated = self.cancelled = False
        self.sent: list[str] = []
        self.settled: list[Json] = []

    def outcome(self) -> str | None:
        return "cancelled" if self.cancelled else self.outcomes[self.state]

    def is_draft(self) -> bool:
        return not self.outcome() and self.state == self.initial

    def status(self) -> str:
        pending = "escalated" if self.late or self.escalated else "pending_approval"
        return (self.outcome() or ("draft" if self.is_draft() else pending)).upper()

    def is_extended(self) -> bool:
        return (
            any(EXTENSIONS & set(one) for one in [self.definition, *self.states.values(), *self.rules])
            or any(state["outcome"] == "expired" for state in self.states.values())
            or len({(rule["fromState"], rule["toState"]) for rule in self.rules}) < len(self.rules)
        )

    def seen(self, legacy: bool) -> Json:
        documents = [self.documents[name]["sha256"] for name in sorted(self.documents)]
        seen: Json = {"version": self.version, "visit": self.visit, "workflow": self.workflow, "documents": documents}
        return seen | ({"head": self.head} if self.head else {}) | ({} if legacy else {"data": digest(self.data)})

    def fingerprint(self) -> str:
        names = ("workflow", "title", "data", "documents", "requester", "state", "visit")
        return digest({"approval": self.id, "decidedAt": self.entered_at} | {name: getattr(self, name) for name in names})

    def apply(self, record: Json, time: str) -> None:
        kind = record["action"]["type"]
        require(record["seen"] == self.seen(is_legacy(record) and not self.is_extended()))
        require(kind in ("comment", "resubmit", "send", "settle") or not self.outcome())
        require(kind == "transition" or "wallet" not in record)
        require(self.version < 1000 or kind not in ("comment", "document", "assign", "assign_role", "change", "withdraw"))
        is_own_draft = self.is_draft() and principal(record)["id"] == self.requester
        self.time = time
        self.act(record)
        self.votes = [vote for vote in self.votes if vote.rules]
        if is_own_draft:
            self.affiliation = record.get("affiliation", {})
        self.version += 1
        self.head = self.head and payload_hash(record)

    def act(self, record: Json) -> None:
        action, actor = record["action"], record["actor"]
        is_requester = actor["id"] == self.requester
        is_administrator = "ADMIN" in actor["roles"] or actor["method"] == "api_key"
        match action["type"]:
            case "transition":
                self.vote(record, action["toState"])
            case "withdraw":
                require(any(actor["id"] in vote.people for vote in self.votes))
                self.votes = [vote for vote in self.votes if actor["id"] not in vote.people]
            case "document":
                require(not self.decided and len({*self.documents, action["name"]}) <= 100)
                has_role = set(principal(record)["roles"]) & set(self.definition.get("documentRoles", []))
                require(is_legacy(record) or (not self.approvers() and (is_requester or has_role)))
                self.documents[action["name"]] = {"sha256": action["sha256"], "bytes": action["bytes"]}
                self.authors |= people(record)
                self.votes = []
            case "assign" | "assign_role":
                require(len(self.assigned) < 32)
                self.assigned.add(action.get("person") or action["role"])
            case "change":
                require(self.is_draft() and is_requester)
                self.data, self.votes = action["data"], self.votes if is_legacy(record) else []
            case "resubmit":
                require(self.outcome() == "rejected" and is_requester)
                self.data = action.get("data", self.data)
                self.enter(self.initial)
            case "reassign":
                require(is_administrator)
                self.reassign(action)
            case "reroute":
                require(actor["id"] == NODE_AGENT and actor["method"] == "node")
                if action["affiliation"]["department"] != self.affiliation.get("department"):
                    for vote in self.votes:
                        vote.rules = {index for index in vote.rules if self.rules[index].get("approvers") != "department"}
                self.affiliation = action["affiliation"]
            case "cancel":
                require(is_administrator)
                self.cancelled = True
                self.enter(next((state for state, outcome in self.outcomes.items() if outcome == "cancelled"), self.state))
            case "breach":
                require(actor["method"] == "clock" and not self.is_draft() and not self.late)
                self.late = True
            case "escalate":
                require(actor["method"] == "clock" and self.late)
                require(action["toState"] == self.states[self.state].get("escalateTo"))
                self.enter(action["toState"])
                self.escalated = True
            case "send" | "settle":
                require(actor["method"] == "node")
                self.register(action, is_legacy(record))
            case other:
                require(other == "comment")

    def reassign(self, action: Json) -> None:
        listed = set(action["rules"]) if "rules" in action else None
        if listed is not None:
            require(len({rule["toState"] for index, rule in self.exits().items() if index in listed}) == len(listed))
            for vote in self.votes:
                vote.rules, vote.provisional = vote.rules - (vote.provisional - listed), set()
        self.stand_ins, self.listed = {person["id"] for person in action["approvers"]}, listed

    def register(self, action: Json, legacy: bool) -> None:
        if action["type"] == "send":
            was_approved = legacy and self.outcome() and not self.cancelled and self.states[self.state]["outcome"] == "approved"
            require("onChain" in self.definition and (self.outcome() == "approved" or was_approved))
            require(not self.sent or (len(self.sent) < 5 and self.settled and self.settled[-1]["type"] != "registered"))
            require(action["fingerprint"] == self.fingerprint())
            self.sent, self.settled = [*self.sent, action["transaction"]], []
        else:
            require(self.sent[-1:] == [action["transaction"]])
            require(not self.settled or (len(self.settled) == 1 and self.settled[0].get("number") is not None))
            require(action["settled"]["type"] not in (("refused", "expired") if self.settled else ("lost",)))
            self.settled.append(action["settled"])

    def enter(self, target: int) -> None:
        passed = [state for state, _ in self.tiers]
        if target in passed:
            del self.tiers[passed.index(target) :]
        else:
            votes = [vote for vote in self.votes if not (self.is_draft() and self.requester in vote.people)]
            self.tiers.append((self.state, {person for vote in votes if vote.target == target for person in vote.people}))
        self.state, self.visit, self.entered_at = target, self.visit + 1, self.time
        self.votes, self.assigned, self.stand_ins, self.listed = [], set(), set(), None
        self.late = self.escalated = False
        self.decided &= not self.is_draft()

    def vote(self, record: Json, target: int) -> None:
        voters = people(record)
        rules = {index for index, rule in self.exits().items() if rule["toState"] == target and self.matches(index, record)}
        require(rules and not any(vote.target == target and vote.people & voters for vote in self.votes))
        provisional = {index for index in rules if self.listed is None and not self.is_entitled(self.rules[index], record)}
        self.votes = [vote for vote in self.votes if not vote.people & voters] + [Vote(target, voters, rules, provisional)]
        if any(sum(index in vote.rules for vote in self.votes) >= self.rules[index]["quorum"] for index in rules):
            self.decided = not self.is_draft()
            self.enter(target)

    def exits(self) -> dict[int, Json]:
        return {index: rule for index, rule in enumerate(self.rules) if rule["fromState"] == self.state}

    def approvers(self) -> set[str]:
        return {person for _, approvers in self.tiers for person in approvers}

    def end(self, rule: Json) -> str | None:
        return self.outcomes[rule["toState"]]

    def advances(self, rule: Json) -> bool:
        return rule["toState"] not in dict(self.tiers) and self.end(rule) in (None, "approved", "undetermined")

    def matches(self, index: int, record: Json) -> bool:
        rule, who = self.rules[index], principal(record)["id"]
        stands_in = who in self.stand_ins and self.end(rule) != "cancelled" and (self.listed is None or index in self.listed)
        is_author = rule["fourEyes"] and not self.is_draft() and people(record) & self.authors
        has_approved = "distinctApprovers" in self.definition and self.advances(rule) and people(record) & self.approvers()
        return (
            all(holds(condition, self.data) for condition in rule["conditions"])
            and ("wallet" in record or "needsWallet" not in rule)
            and (stands_in or self.is_entitled(rule, record))
            and ((who == self.requester and any(self.reserved(rule, record))) or not (is_author or has_approved))
        )

    def is_entitled(self, rule: Json, record: Json) -> bool:
        who, department = principal(record), self.affiliation.get("department")
        seats = [self.rules[index] for index in self.listed or ()]
        has_managers_seat = any(seat.get("approvers") == "manager" and self.advances(seat) for seat in seats)
        is_replaced = self.stand_ins and (self.listed is None or has_managers_seat)
        is_approver = {
            None: True,
            "manager": who["id"] == self.affiliation.get("manager") and not is_replaced,
            "department": department is not None and department == record.get("affiliation", {}).get("department"),
        }[rule.get("approvers")]
        has_role = not rule["requiredRoles"] or set(rule["requiredRoles"]) & set(who["roles"])
        return bool(has_role and is_approver and (who["id"] == self.requester or not all(self.reserved(rule, record))))

    def reserved(self, rule: Json, record: Json) -> list[bool]:
        """Whether the record's grounds are reserved; one value if the ground does not matter."""

        def roles(rules: list[Json]) -> set[str]:
            return {role for one in rules for role in one["requiredRoles"]}

        if is_legacy(record):
            return [False]
        if "requesterOnly" in rule:
            return [rule["requesterOnly"]]
        first = [one for one in self.rules if one["fromState"] == self.initial]
        machines_submit = any(self.end(one) != "cancelled" and "MACHINE" in (roles([one]) or {"MACHINE"}) for one in first)
        if (self.requester == NODE_AGENT and not machines_submit) or "approvers" in rule or rule["quorum"] > 1:
            return [False]
        submitters = roles([one for one in first if "approvers" not in one and not self.end(one)])
        submitters -= roles([one for one in first if self.end(one) == "rejected"])
        deciders = roles([one for one in self.rules if one not in first and self.end(one) not in (None, "cancelled")])
        grounds = roles([rule]) & set(principal(record)["roles"]) or {"none"}
        if rule in first or self.end(rule) == "cancelled":
            return [ground in {"none", "REQUESTER"} | submitters for ground in grounds]
        return [not rule["fourEyes"] and ground in {"REQUESTER"} | (submitters - deciders - {"MACHINE"}) for ground in grounds]
