"""Payments and approvals for chain events that are reorganized, indexed again after a restore, or not yet final.

`BOWLINE_TEST_ANVIL` is the path of anvil.
"""

import contextlib
import copy
import os
import subprocess

from deployment import ADMIN_KEY, Node, address, check, until
from organization import action, agent, trigger

from episodes.agents import letters
from episodes.stories import APPROVE, REJECT, REQUESTS, WORKFLOW, decide, sign_in

CONTRACT = "0x" + "11" * 20
TOPIC = "ddf252ad1be2c89b69c2b068fc378daa952ba7f163c4a11628f55a4df523b3ef"
# Increments a counter, and logs Transfer(counter, 0, amount) for each of the two amounts in the call data.
CODE = "0x60005460010180600055600052" + "".join(f"60{at}356040527f{TOPIC}60606000a1" for at in ("00", "20"))
FIELDS = {"serial": "address", "unused": "address", "amount": "uint256"}
INPUTS = [{"name": name, "type": kind, "indexed": False} for name, kind in FIELDS.items()]
ABI = [{"type": "event", "name": "Transfer", "anonymous": False, "inputs": INPUTS}]


class Anvil(Node):
    def call(self, method, *params):
        status, body = self.request("POST", "/", {"jsonrpc": "2.0", "id": 1, "method": method, "params": params})
        check(not status or "result" in body, f"{method}: {body}")
        return status and body["result"]

    def send(self, account, amounts):
        """The same arguments give the same transaction after a reorg."""
        call = {"to": CONTRACT, "gas": "0x40000", "gasPrice": hex(2**32), "data": "0x{:064x}{:064x}".format(*amounts)}
        sent = self.call("eth_sendTransaction", {"from": self.call("eth_accounts")[account], **call})
        until("the receipt", lambda: self.call("eth_getTransactionReceipt", sent))

    def reorganize(self, *transactions):
        """Replaces all transactions with these, on a longer branch."""
        height = self.call("eth_blockNumber")
        self.call("evm_revert", self.snapshot)
        self.snapshot = self.call("evm_snapshot")
        self.call("anvil_mine", height)
        for transaction in transactions:
            self.send(*transaction)


def restart(site):
    for node in site.gateways:
        site.restart(node)


@contextlib.contextmanager
def configured(site, section, settings):
    before = {node: copy.deepcopy(node.settings) for node in site.gateways}
    for node in site.gateways:
        node.settings.setdefault(section, {}).update(settings)
    restart(site)
    try:
        yield
    finally:
        for node, original in before.items():
            node.settings = original
        restart(site)


@contextlib.contextmanager
def indexed_chain(org):
    anvil = Anvil(org.site, "anvil")
    anvil.chain_id = org.random.randrange(10**8, 10**9)
    options = ["--port", address(anvil.api).split(":")[1], "--chain-id", str(anvil.chain_id), "--silent"]
    anvil.process = subprocess.Popen([os.environ["BOWLINE_TEST_ANVIL"], *options])
    try:
        until("anvil", lambda: anvil.call("eth_chainId"))
        anvil.call("anvil_setCode", CONTRACT, CODE)
        anvil.call("anvil_mine", "0x2")
        anvil.snapshot = anvil.call("evm_snapshot")
        contracts = [{"name": "till", "address": CONTRACT, "abi": ABI}]
        chain = {"chain_id": anvil.chain_id, "rpc_urls": anvil.url, "poll_ms": 100, "confirmations": 0, "contracts": contracts}
        with configured(org.site, "indexer", {"chains": [chain], "lease_secs": 5}):
            yield anvil
    finally:
        anvil.kill()


def on_log(anvil, *actions):
    return trigger("log", "Transfer", *actions, registry="till", chain_id=anvil.chain_id)


def episode_alone_a_log_is_paid_once(org):
    org.deploy_contract()
    first, second, third = ((account, [next(org.amounts), next(org.amounts)]) for account in range(3))
    org.must_pay |= {*first[1], *second[1], *third[1]}
    with indexed_chain(org) as anvil:
        org.apply(triggers=[on_log(anvil, org.payment("{{ amount | int }}", await_finality=False))])
        org.site.back_up()
        anvil.send(*first)
        anvil.send(*second)
        org.drain(4)
        anvil.reorganize(second, first, third)
        yield
        until("the last log's payment", lambda: org.paid()[third[1][1]])
        org.drain(6)
        check(max(org.paid().values()) == 1, f"a reorg paid twice: {org.paid()}")
        org.site.restore()
        org.drain(6)


def episode_alone_a_changed_log_is_paid_once_through_an_agent(org):
    org.deploy_contract()
    first, second = ((account, [next(org.amounts), next(org.amounts)]) for account in range(2))
    org.must_pay |= {*first[1], *second[1]}
    grant = {"action": "call_contract", "arguments": {"contract": org.contract, "entry": "increment"}}
    content = {"tool": "pay", "arguments": {"args": {"amount": "{{ amount | int }}"}}}
    with indexed_chain(org) as anvil:
        buy = on_log(anvil, action("send_to_agent", agent="buyer", content=content))
        org.apply(agents=[agent("buyer", "tool-caller", actions={"pay": grant})], triggers=[buy])
        anvil.send(*first)
        until("two payments", lambda: len(org.events("contract.called")) == 2)
        anvil.reorganize(second, first)
        yield
        until("six ended runs", lambda: len(org.events("contract.called")) + len(letters(org)) == 6)


def episode_alone_no_request_leaves_for_a_retracted_log(org):
    receiver = org.receiver()
    caller = agent("caller", "tool-caller", tools={"pay": {"kind": "http", "url": receiver.url}})
    receiver.status = 422
    with indexed_chain(org) as anvil:
        review = action("start_approval", workflow="Purchase", title="Log")
        send = action("send_to_agent", agent="caller", content={"tool": "pay"})
        pay = trigger("pay", "approval.approved", action("rest", url=receiver.url))
        org.apply(workflows=[WORKFLOW], agents=[caller], triggers=[on_log(anvil, review, send), pay])
        org.api("POST", "agents/caller/suspend", {})
        anvil.send(0, [1, 2])
        org.drain(4)
        decide(org, next(job["id"] for job in org.deliveries() if job["action_type"] == "start_approval"), APPROVE, None)
        org.drain(5)
        anvil.reorganize()
        until("the retractions", lambda: len(org.events("event.retracted")) == 2)
        yield
        receiver.status = 200
        org.cli("deliveries", "retry", "--all")
        org.api("POST", "agents/caller/resume", {})
        org.drain()
        until("both runs to end", lambda: len(letters(org)) + len(receiver.effects()) >= 2)
        check(not receiver.effects(), f"{len(receiver.effects())} requests were sent for retracted logs")


def episode_alone_nothing_starts_for_a_retracted_log(org):
    org.deploy_contract(funds=1)
    refusing, undo, wildcard = (org.receiver() for _ in range(3))
    refusing.status = 422
    with indexed_chain(org) as anvil:
        review = action("start_approval", workflow="Purchase", title="Log")
        compensate = action("rest", url=undo.url, record_outcome=True)
        triggers = [
            on_log(anvil, review, action("rest", url=refusing.url)),
            trigger("pay", "approval.approved", org.payment(next(org.amounts), await_finality=False)),
            trigger("undo", "event.retracted", compensate, signed_by="node"),
            {**trigger("all", "", action("rest", url=wildcard.url)), "conditions": []},
        ]
        org.apply(workflows=[WORKFLOW], triggers=triggers)
        person = sign_in(org)
        anvil.send(0, [1, 2])
        until("two dead webhooks", lambda: len(org.deliveries("dead")) == 2)
        org.drain()
        approved, pending = (job for job in org.deliveries() if job["action_type"] == "start_approval")
        decide(org, approved["id"], APPROVE, person)
        until("the unfunded payment", lambda: len(org.deliveries("dead")) == 3)
        anvil.reorganize()
        yield
        query = "&".join(f"{name}={value}" for name, value in pending["stream"].items())
        until("the retraction", lambda: org.api("GET", f"ves/events?{query}&event_type=Retracted")["events"])
        path = f"{REQUESTS}/{pending['id']}"
        status, response = org.request("POST", f"{path}/transition", {"toState": APPROVE}, person)
        check(status == 409 and "CAUSE_RETRACTED" in str(response), f"a retracted request was approved: {status}")
        for view in (path, f"{REQUESTS}/my-assigned"):
            check("retracted by a reorg" in str(org.api("GET", view, headers=person)), f"{view} gives no reason")
        org.fund(10**10)
        refusing.status = 200
        org.cli("deliveries", "retry", "--all")
        until("the compensations", lambda: len(undo.effects()) == 2)
        org.drain()
        check(not org.paid() and not refusing.effects(), "a retry acted on a retracted log")
        check({body["retracted"]["amount"] for body in undo.effects()} == {"1", "2"}, "the logs' fields are missing")
        check(all(body["event_type"] != "event.retracted" for body in wildcard.effects()), "a wildcard got a new type")
        for subject in (pending["event_id"], pending["id"]):
            check(("Transfer", "event.retracted") in org.proven(subject), "the bundle omits the retraction")
        anvil.send(0, [1, 2])
        until("the log's return", lambda: "reorg" not in str(org.api("GET", path, headers=person)))
        decide(org, pending["id"], REJECT, person)


def episode_alone_nothing_follows_from_a_block_until_it_is_final(org):
    site, receiver = org.site, org.receiver()
    org.deploy_contract()
    org.must_pay.add(amount := next(org.amounts))
    site.wait_for_follower()
    call = {"jsonrpc": "2.0", "id": 1, "method": "accumen.status"}
    account = site.follower.request("POST", "/rpc", call, {"X-API-Key": ADMIN_KEY})[1]["result"]["account"]
    own = {"condition_type": "comparison", "field": "contract", "operator": "eq", "value": org.contract}
    watch = trigger("watch", "", action("rest", url=receiver.url), registry="chain", conditions=[own])
    with configured(site, "chain", {"min_followers": 1, "followers": [account]}):
        org.apply(triggers=[watch, trigger("pay", "shop.order", org.payment(amount))])
        site.wait_for_follower()
        site.follower.kill()
        try:
            org.emit("order")
            until("the block", lambda: receiver.requests or "NOT_FINAL" in str(org.deliveries("waiting")))
            check(not receiver.requests, "a trigger fired before its block was final")
            payment = next(job["id"] for job in org.deliveries() if job["action_type"] == "call_contract")
            until("the skip", lambda: org.request("POST", f"deliveries/{payment}/skip")[0] == 200)
            shown = [org.cli("deliveries", "show", payment)["data"], *org.deliveries("cancelled")]
            check(all(job["may_have_executed"] for job in shown), "a signed call was reported as not executed")
        finally:
            site.follower.start()
        yield
        until("the webhook", receiver.effects)


episode_alone_nothing_follows_from_a_block_until_it_is_final.topologies = ("sqlite", "postgres-cluster")
episode_alone_a_changed_log_is_paid_once_through_an_agent.topologies = ("sqlite", "postgres-cluster")
episode_alone_no_request_leaves_for_a_retracted_log.topologies = ("sqlite", "postgres-cluster")
