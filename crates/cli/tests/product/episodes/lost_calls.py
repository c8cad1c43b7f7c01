"""Work that waits during a backup, pays, and comes back with a restore, a reloaded dump or a failover."""

import re
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from deployment import check, until
from modules import delayed_caller
from organization import action, agent, trigger

from episodes.actions import call, define, ends
from episodes.rewinds import client, detach_standby, fail_over, replace_standby

BY_TRIGGER, BY_AGENT, BY_RELAY, BY_CLIENT, BY_LATECOMER, AFTERWARDS = range(1, 7)
CALLERS = ["client:*", "trigger:pay", "agent:payer", "agent:relayed", "agent:latecomer", "agent:ticker"]
REFUND = {"refund": {"use": "refund"}}


def pay(amount):
    return {"tool": "refund", "arguments": {"amount": amount}}


def send(org, name, content):
    org.api("POST", "messages", {"to": name, "performative": "request", "delivery": "exactly_once", "content": content})


def enable_trigger(org, *, enabled):
    org.api("PUT", f"triggers/{org.id_of('triggers', 'pay')}", {"enabled": enabled})


def run_trigger(org):
    """The job of a disabled trigger asks only once a minute, unless it is retried."""
    enable_trigger(org, enabled=True)

    def has_run():
        jobs = [job for job in org.deliveries("waiting", "running") if job["action_type"] == "named"]
        for job in jobs:
            org.request("POST", f"deliveries/{job['id']}/retry-now", {})
        return not jobs

    until("the trigger's job", has_run)


def amounts(receiver):
    return sorted(body.get("amount", 0) for body in receiver.effects())


def calls(org):
    return org.api("GET", "calls?limit=100")["data"]


def queue_work(org):
    """Leaves a trigger's job and agents' messages waiting. One message pays only through a second agent."""
    receiver = org.receiver(deduplicates=False)
    define(org, receiver, callers=[caller for caller in CALLERS if caller != "trigger:pay"])
    relay = {"relay": {"action": "send_to_agent", "arguments": {"agent": "relayed"}}}
    agents = [agent(name, "tool-caller", actions=REFUND | relay) for name in ("payer", "relayed", "latecomer")]
    named = action("named", action="refund", arguments={"amount": "{{ body.data.amount }}"})
    org.apply(agents=agents)
    org.api("POST", "triggers", trigger("pay", "shop.order", named))
    # The action does not list the trigger yet, so its job dies. Retried for a disabled trigger, it waits.
    org.emit("order", amount=BY_TRIGGER)
    org.drain(1)
    define(org, receiver, callers=CALLERS)
    enable_trigger(org, enabled=False)
    org.cli("deliveries", "retry", "--all")
    for name in ("payer", "latecomer"):
        org.api("POST", f"agents/{name}/suspend", {})
    send(org, "payer", pay(BY_AGENT))
    send(org, "payer", {"tool": "relay", "arguments": {"content": pay(BY_RELAY)}})
    send(org, "latecomer", pay(BY_LATECOMER))
    return receiver


def release_work(org):
    run_trigger(org)
    org.request("POST", "agents/payer/resume", {})


def pay_once(org, receiver):
    release_work(org)
    call(org, BY_CLIENT)
    until("four payments", lambda: [made["state"] for made in calls(org)] == ["succeeded"] * 4)
    check(amounts(receiver) == [BY_TRIGGER, BY_AGENT, BY_RELAY, BY_CLIENT], f"paid {amounts(receiver)}")


def ends_of(org, caller, state):
    made = until(f"a call of {caller}", lambda: [made for made in calls(org) if made["caller"] == caller])
    return ends(org, made[0], state)


def check_that_new_work_pays(org, receiver, *paid):
    send(org, "payer", pay(AFTERWARDS))
    until("a new payment", lambda: AFTERWARDS in amounts(receiver))
    expected = [BY_TRIGGER, BY_AGENT, BY_RELAY, BY_CLIENT, *paid, AFTERWARDS]
    check(amounts(receiver) == expected, f"{amounts(receiver)} took effect, but {expected} was permitted")


def episode_alone_a_restore_repeats_no_waiting_payment(org):
    receiver = queue_work(org)
    org.site.back_up()
    pay_once(org, receiver)
    # The second restore must keep what the first has learned.
    for _ in range(2):
        org.site.restore()
        release_work(org)
        repeated = ends(org, call(org, BY_CLIENT), "unknown")
        check("succeeded in the history" in repeated["error"]["message"], f"the lost success is not named: {repeated}")
        for caller in ("trigger:pay", "agent:payer", "agent:relayed"):
            ends_of(org, caller, "unknown")
    yield
    # The replaced stores prove that this one was never sent.
    org.api("POST", "agents/latecomer/resume", {})
    ends_of(org, "agent:latecomer", "succeeded")
    check_that_new_work_pays(org, receiver, BY_LATECOMER)


def episode_alone_a_restored_failure_does_not_hide_its_retry(org):
    receiver = org.receiver(deduplicates=False)
    define(org, receiver)
    receiver.status = 402
    retried, declined = (ends(org, call(org, amount), "failed") for amount in (1, 2))
    org.site.back_up()
    receiver.status = 200
    org.api("POST", f"calls/{retried['id']}/retry", {})
    ends(org, retried, "succeeded")
    org.site.restore()
    check("succeeded in the history" in ends(org, retried, "unknown")["error"]["message"], "the success is not named")
    until("the list of unknown calls", lambda: org.api("GET", "calls?state=unknown")["data"])
    yield
    check(call(org, 1)["state"] == "unknown", "a repeated key says that the call had no effect")
    ends(org, declined, "failed")
    org.api("POST", f"calls/{declined['id']}/retry", {})
    ends(org, declined, "succeeded")
    check(amounts(receiver) == [1, 2], f"paid {amounts(receiver)}")


def episode_alone_restored_work_is_in_doubt_without_evidence(org):
    node, module = org.site.nodes[0], org.site.folder / "ticker.wasm"
    receiver, timed = queue_work(org), org.receiver(deduplicates=False)
    define(org, timed, "timed", callers=CALLERS)
    module.write_bytes(delayed_caller("timed", 6000, only_requests=True))
    ticker = {"name": "ticker", "module": str(module), "manifest": {"actions": {"timed": {"use": "timed"}}}}
    org.apply(agents=[ticker])
    org.api("POST", "triggers", trigger("tick", "shop.tick", action("send_to_agent", agent="ticker", content={})))
    org.emit("tick")
    until("the message", lambda: org.deliveries("succeeded"))
    org.site.back_up()
    until("the timer's payment", timed.effects)
    release_work(org)
    call(org, BY_CLIENT)
    until("four payments", lambda: len(receiver.effects()) == 4)
    org.site.wait_for_follower()
    node.kill()
    shutil.rmtree(node.data / "continuity")
    for file in node.data.glob("*.db*"):
        file.unlink()
    org.site.restore()
    org.site.cli("rewind", "accept", "--yes")
    release_work(org)
    org.api("POST", "agents/latecomer/resume", {})
    for caller in ("trigger:pay", "agent:payer", "agent:relayed"):
        ends_of(org, caller, "unknown")
    doubtful = ends_of(org, "agent:latecomer", "unknown")
    yield
    org.api("POST", f"calls/{doubtful['id']}/resolve", {"as": "failed", "reason": "the receiver has no such payment"})
    org.api("POST", f"calls/{doubtful['id']}/retry", {})
    ends(org, doubtful, "succeeded")
    check_that_new_work_pays(org, receiver, BY_LATECOMER)
    made = until("the timer's call", lambda: [made for made in calls(org) if made["caller"] == "agent:ticker"])
    until("it to end", lambda: org.api("GET", f"calls/{made[0]['id']}")["data"]["state"] in ("succeeded", "unknown"))
    check(len(timed.effects()) == 1, "the timer paid twice")


episode_alone_restored_work_is_in_doubt_without_evidence.topologies = ("sqlite",)


def check_that_the_database_repeats_nothing(org, receiver):
    """The agents' own store has not gone back, so only the job and the client come again."""
    run_trigger(org)
    ends(org, call(org, BY_CLIENT), "unknown")
    ends_of(org, "trigger:pay", "unknown")
    check_that_new_work_pays(org, receiver)


def episode_alone_a_reloaded_dump_repeats_no_waiting_payment(org):
    site, dump = org.site, org.site.folder / f"{org.id}.dump"
    receiver = queue_work(org)
    client(site.database, "pg_dump", "-Fc", "-n", "public", "-f", dump)
    pay_once(org, receiver)
    site.wait_for_follower()
    for node in site.nodes:
        node.kill()
    client(site.database, "psql", "-c", "DROP SCHEMA public CASCADE")
    client(site.database, "pg_restore", "--exit-on-error", dump)
    for node in site.nodes:
        node.start()
    site.wait_until_ready()
    check_that_the_database_repeats_nothing(org, receiver)
    yield


episode_alone_a_reloaded_dump_repeats_no_waiting_payment.topologies = ("postgres-cluster",)


def episode_alone_a_failover_repeats_no_waiting_payment(org):
    site, receiver = org.site, queue_work(org)
    detach_standby(site)
    pay_once(org, receiver)
    site.wait_for_follower()
    fail_over(site)
    site.cli("rewind", "accept", "--yes")
    replace_standby(site)
    check_that_the_database_repeats_nothing(org, receiver)
    yield


episode_alone_a_failover_repeats_no_waiting_payment.topologies = ("postgres-cluster",)


def peak_kib(node):
    return int(re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())[1])


def episode_alone_ten_million_sent_calls_fit_in_memory(org):
    """The send log gets copies of a call that the database has, and one lost call in a thousand."""
    site, node, receiver = org.site, org.site.nodes[0], org.receiver(deduplicates=False)
    define(org, receiver)
    ends(org, call(org, 1), "succeeded")
    site.back_up()
    site.restore()
    baseline = peak_kib(node)
    ends(org, call(org, 2), "succeeded")
    node.kill()
    with closing(sqlite3.connect(node.data / "continuity/calls.db")) as log, log:
        log.execute("""
            WITH RECURSIVE copies (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM copies WHERE n < 10000000)
            INSERT INTO sends SELECT NULL, iif(n % 1000, call_id, randomblob(16)), created_at, revision, changed_at, sent_since, 0
            FROM (SELECT * FROM sends ORDER BY position LIMIT 1) CROSS JOIN copies
        """)
    site.cli("backup", "restore", "--replace", "--config", node.config)
    node.start()
    until("the comparison of the send log", lambda: node.request("GET", "/ready")[0] == 200, secs=1500)
    site.log(f"peak memory: {baseline} KiB with one call, {peak_kib(node)} KiB with ten million")
    # The page caches of the database can grow by 36 MiB.
    check(peak_kib(node) < baseline + 48 * 1024, f"the peak rose from {baseline} to {peak_kib(node)} KiB")
    ends(org, call(org, 2), "unknown")
    # Later episodes would read the whole log after each of their restores.
    node.kill()
    for file in node.data.glob("continuity/calls.db*"):
        file.unlink()
    node.start()
    site.wait_until_ready()
    yield


episode_alone_ten_million_sent_calls_fit_in_memory.topologies = ("sqlite",)
episode_alone_ten_million_sent_calls_fit_in_memory.not_in_ci = "it writes a file of 560 MB"
