"""What each kind of deployment is for, done with the commands that its operator would run in it."""

import json
from collections.abc import Sequence

from manifests import documents
from neighbours import serve
from sandbox import HOST, ROOT, Container, until

PURCHASE = "crates/cli/tests/inputs/released-purchase.yaml"
COUNTER_AGENT = "/source/crates/agents/modules/counter.wasm"
TENANT = "7b3c1f0e-5a7e-4c55-9d7e-0f3a1c2b4d5e"
ORGANIZATION = f"--organization {TENANT}"
#: These measure the machine, which other tests keep busy.
TIMING_CHECKS = ("ingest_latency", "agents_slow")


def apply(node: Container, **declarations: object) -> None:
    (node.spec.writable["/tmp"] / "declarations.json").write_text(json.dumps(declarations))
    node.bowline(f"apply -f /tmp/declarations.json {ORGANIZATION}")


def counter(node: Container) -> int:
    return int(bytes.fromhex(node.bowline("chain call acc://counter.acme get --query")["value"]))


def append(node: Container, event_type: str) -> None:
    order = json.dumps({"amount": 700, "id": "o1", "customer": {"country": "DE"}})
    command = f"bowline append --event-type {event_type} --entity-id-field id --tenant {TENANT} --store {TENANT}"
    node.execute(*command.split(), stdin=order)


def approve_order(entrance: Container, approver: Container) -> str:
    append(entrance, "order.created")
    (request,) = until("an approval request", lambda: approver.bowline(f"approvals inbox {ORGANIZATION}")["data"])
    approver.bowline(f"approvals approve {request['id']} {ORGANIZATION}")
    return str(request["id"])


def approval(node: Container) -> None:
    """The purchase example up to its approval, which needs neither agents nor a chain."""
    (example,) = documents((ROOT / PURCHASE).read_text())
    apply(node, workflows=example["workflows"], triggers=example["triggers"][:1])
    approve_order(node, node)


def apply_purchase(node: Container) -> None:
    serve(9001)
    webhook = {"WEBHOOK_URL": f"http://{HOST}:9001/", "WEBHOOK_SECRET": "whsec_" + "dGVzdC1vbmx5" * 4}
    until("the first block", lambda: node.bowline("doctor --check chain_blocks"))
    node.bowline(f"apply -f /source/{PURCHASE} {ORGANIZATION}", env=webhook)


def purchase(nodes: Sequence[Container], total: int) -> None:
    """One purchase, after which every node's contract has counted `total`."""
    request = approve_order(nodes[0], nodes[-1])

    def is_reported() -> bool:
        story = nodes[0].execute("bowline", "explain", request)
        assert "delivered it" in story, story
        return True

    until("the purchase's webhook", is_reported)
    for node in nodes:
        assert counter(node) == total


def agents(nodes: Sequence[Container]) -> None:
    nodes[0].execute("caxton", "deploy", COUNTER_AGENT, *ORGANIZATION.split())
    for total, node in enumerate(nodes, start=1):
        assert json.loads(node.execute("caxton", "agent", "invoke", "counter", *ORGANIZATION.split()))["total"] == total


def require_clean_doctor(node: Container, *passed: str, options: str = "", warned: Sequence[str] = ()) -> None:
    """Exactly the `warned` checks warn, none fails, and the `passed` ones were not skipped."""

    def is_clean() -> bool:
        checks = node.bowline(f"doctor {options}", exits=(0, 1, 2))["checks"]
        assert set(warned) <= {one["check"] for one in checks if one["status"] == "warn"}, checks
        checks = [one for one in checks if one["check"] not in (*TIMING_CHECKS, *warned)]
        required = {"ready", "migrations", *passed}
        assert required <= {one["check"] for one in checks}, [one["check"] for one in checks]
        problems = [one for one in checks if one["status"] not in (["ok"] if one["check"] in required else ["ok", "skipped"])]
        assert not problems, json.dumps(problems, indent=1)
        return True

    until(f"a clean doctor on {node.spec.name}", is_clean)
