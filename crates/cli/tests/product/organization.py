"""One episode's organization: what its users and operators do, and the oracle for its payments and stories.

Every payment has its own power of four as its amount, so the counter contract's state shows how often each was made.
"""

import json
import uuid
from collections import Counter

from deployment import ADMIN_KEY, ROOT, check, until
from receiver import LOST, Receiver

SECRET = "test-only-inbound-secret"
JOURNAL = "626f776c-696e-8000-8000-616374696f6e"
APPROVALS = "626f776c-696e-8000-8000-617070726f76"
ENDED = ("succeeded", "dead", "cancelled")


def trigger(name, event_type, *actions, **more):
    condition = {"condition_type": "event_type_equals", "value": event_type}
    return {"name": name, "registry": "line", "conditions": [condition], "actions": list(actions), **more}


def action(action_type, **config):
    return {"action_type": action_type, "config": config}


def agent(name, module, **manifest):
    return {"name": name, "module": str(ROOT / f"crates/agents/modules/{module}.wasm"), "manifest": manifest}


class Organization:
    def __init__(self, site, random):
        #: The receivers of named actions, and the payments whose events a rewind has lost.
        self.call_receivers, self.unrecorded = set(), Counter()
        self.site, self.random, self.id = site, random, str(uuid.UUID(int=random.getrandbits(128), version=4))
        self.contract, self.amounts = None, (4**power for power in range(26))
        #: The amounts that must be paid once. Those in `may_pay` may be; all others must never be.
        self.must_pay, self.may_pay = set(), set()
        self.source = self.api("PUT", "inbound-sources/shop", {"format": "cloudevents", "secret": SECRET})["data"]

    def request(self, method, path, body=None, headers=None):
        """Sends a request until a node is available. Returns the status and the body."""
        headers = headers or {"X-API-Key": ADMIN_KEY, "X-Organization-ID": self.id}
        path = path if path.startswith("/") else f"/api/v1/{path}"

        def attempt():
            response = self.site.request(method, path, body, headers)
            if method != "GET":
                self.site.log(f"{self.id} {method} {path} {str(body)[:300]}: {response[0]}")
            return response[0] not in (0, 429, 503) and response

        return until(f"{method} {path}", attempt)

    def api(self, method, path, body=None, headers=None):
        status, response = self.request(method, path, body, headers)
        check(status < 300, f"{method} {path}: {status} {response}")
        return response

    def cli(self, *words, **options):
        return self.site.cli(*words, "--organization", self.id, **options)

    def apply(self, **sections):
        """Applies a file of its own, which leaves the resources of earlier calls enabled."""
        if "actions" in sections:
            sections["actions"] = [{"secrets": {}, **one} for one in sections["actions"]]
        file = self.site.folder / f"{self.id}.{uuid.uuid4()}.json"
        file.write_text(json.dumps(sections))
        return self.cli("apply", "-f", file)

    def id_of(self, collection, name):
        return next(one["id"] for one in self.api("GET", collection)["data"] if one["name"] == name)

    def receiver(self, *, deduplicates=True):
        return Receiver(self.site, deduplicates=deduplicates)

    def emit(self, event_type, **data):
        """Appends `shop.TYPE` with the data under `body.data`, and returns the event's ID."""
        event = {"specversion": "1.0", "id": str(uuid.uuid4()), "source": "/shop", "type": event_type, "data": data}
        headers = {"Authorization": f"Bearer {SECRET}", "Content-Type": "application/cloudevents+json"}
        return self.api("POST", self.source["path"], event, headers)["data"]["event_id"]

    def events(self, event_type, store_id=JOURNAL):
        query = f"tenant_id={self.id}&store_id={store_id}&event_type={event_type}&limit=500"
        return self.api("GET", f"ves/events?{query}")["events"]

    def deliveries(self, *states):
        return [job for job in self.api("GET", "deliveries?limit=100")["data"] if not states or job["state"] in states]

    def drain(self, count=0):
        """Waits until there are at least `count` deliveries and all have ended."""

        def has_ended():
            jobs = self.deliveries()
            return len(jobs) >= count and all(job["state"] in ENDED for job in jobs)

        until(f"{count} deliveries to end", has_ended)

    def fund(self, amount):
        account = self.cli("chain", "organization-account")["data"]["account"]
        self.site.cli("chain", "transfer", account, amount, data=self.site.bank)

    def deploy_contract(self, funds=10**10):
        self.contract = f"acc://c{self.id[:8]}.acme"
        module = ROOT / "crates/chain/contracts/counter.wasm"
        self.site.cli("chain", "deploy", self.contract, module, data=self.site.bank)
        self.fund(funds)

    def payment(self, amount="{{ body.data.amount }}", **more):
        return action("call_contract", contract=self.contract, entry="increment", args={"amount": amount}, **more)

    def paid(self):
        """How often each amount was paid, according to the contract."""
        total = int(bytes.fromhex(self.site.cli("chain", "call", self.contract, "get", "--query")["value"]))
        return +Counter({4**power: total >> 2 * power & 3 for power in range(32)})

    def proven(self, event_id):
        """The pairs of cause and effect in a story's verified bundle, as event types."""
        file = self.site.folder / f"{event_id}.bundle.json"
        file.write_text(json.dumps(self.api("POST", f"stories/{event_id}/bundle", {})))
        key = self.api("GET", "sequencer/keys")["keys"][0]["public_key"]
        steps = self.site.cli("verify", "bundle", file, "--sequencer-key", key)["steps"]
        return {(steps[step["cause"]]["event_type"], step["event_type"]) for step in steps[1:]}

    def compare_requests(self):
        """Each received request is the one that its call recorded, and that a person approved if the call needed it.

        An erased or lost call has no record to compare with. No episode puts a secret into a URL or a body.
        """
        calls = {call["call_id"]: call for event in self.events("action.requested") if (call := event.get("payload"))}
        approved = {
            data["_call"]["id"]: data["_call"]
            for event in self.events("approval.approved", APPROVALS)
            if "_call" in (data := (event.get("payload") or {}).get("data", {}))
        }
        for receiver in self.call_receivers:
            for received in (request for request in receiver.requests if request.key in calls):
                call = calls[received.key]
                prepared = call["details"]["request"]
                if received.key in approved:
                    check(approved[received.key]["details"]["request"] == prepared, f"another request was approved: {call}")
                method, target, body = received.wire
                content = prepared["content"]
                expected = (prepared["operation"], "".join(content["url"]), "".join(content.get("body", [])))
                arrived = (method, receiver.url.rstrip("/") + target, body)
                check(arrived == expected, f"{arrived} arrived, but {expected} was permitted")

    def audited(self, *options):
        """The report of a new audit file, verified with the sequencer's key and these options."""
        file = self.site.folder / f"{self.id}.audit.ndjson"
        self.cli("audit", "--out", file)
        key = self.api("GET", "sequencer/keys")["keys"][0]["public_key"]
        return self.cli("verify", "audit", file, "--sequencer-key", key, *options)

    def compare_audit_file(self):
        """Whatever went wrong in an episode, the verifier accepts the history of every call and lists each once."""
        requested = {event["event_id"] for event in self.events("action.requested")}
        if requested:
            listed = Counter(call["event_id"] for call in self.audited()["calls"])
            check(requested <= set(listed) and max(listed.values()) == 1, f"the audit lists {listed} of {requested}")

    def audit(self):
        """After an episode: nothing is running, and funding the account pays nothing that was reported as ended."""
        self.drain()
        for receiver in self.call_receivers:
            keys = Counter(request.key for request in receiver.requests if request.status in (200, LOST))
            check(receiver.deduplicates or max(keys.values(), default=0) <= 1, f"a call took effect twice: {keys}")
        if self.call_receivers:
            self.compare_requests()
        self.compare_audit_file()
        if not self.contract:
            return
        # An account's transactions execute in order, so any that is left over comes before this last payment.
        self.fund(10**11)
        self.must_pay.add(last := next(self.amounts))
        self.apply(triggers=[trigger("audit", "shop.audit", self.payment())])
        self.emit("audit", amount=last)
        until("the last payment", lambda: self.paid()[last])
        self.drain()
        paid = self.paid()
        check(max(paid.values()) == 1, f"paid twice: {paid}")
        check(set(paid) <= self.must_pay | self.may_pay, f"paid by mistake: {set(paid) - self.must_pay}")
        check(self.must_pay <= set(paid), f"never paid: {self.must_pay - set(paid)}")

        def is_recorded():
            recorded = Counter(event["payload"]["args"]["amount"] for event in self.events("contract.called"))
            return recorded | self.unrecorded == paid

        until(f"one contract.called event for each of {paid}", is_recorded, secs=30)
