"""The database goes back in time: a restore, a reloaded dump, and a failover to an asynchronous standby."""

import json
import shutil
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

from deployment import ADMIN_KEY, check, until
from organization import SECRET, action, trigger

from episodes.stories import (
    APPROVE,
    PASSWORD,
    REJECT,
    REQUESTS,
    WORKFLOW,
    decide,
    erase,
    review,
    sign_in,
    wait_for,
)

USERS = "/approvals/api/v1/users"
PROOFS = "/approvals/api/v1/compliance-proofs/instance"
ANONYMOUS = {"Accept": "*/*"}

ANY_ORGANIZATION = {"X-API-Key": ADMIN_KEY, "X-Organization-ID": str(uuid.UUID(int=1))}


def save(org, name, document):
    file = org.site.folder / f"{org.id}.{name}.json"
    file.write_text(json.dumps(document))
    return file


def verdict(org, *files):
    key = org.api("GET", "sequencer/keys")["keys"][0]["public_key"]
    report = org.site.cli(
        "verify", "files", *files, "--sequencer-key", key, exits=(0, 1)
    )
    return (
        (report["error"]["kind"] or report["error"])
        if report["error"]
        else report["verdict"]
    )


def doctor(site, name):
    return site.cli("doctor", "--check", name, exits=(0, 1, 2))["checks"][0]["status"]


def can_log_in(org, login, password):
    body = {"login": login, "password": password, "organizationId": org.id}
    return (
        org.request("POST", "/approvals/api/v1/auth/login", body, ANONYMOUS)[0] == 200
    )


def restrictions_survive(org, remember, go_back):
    """Restricts everything between the two calls, and decides one request differently before and after."""
    org.apply(workflows=[WORKFLOW], triggers=[review("shop.order", {})])
    request_id = wait_for(org, order := org.emit("order"), "approval.started")[
        "entity_id"
    ]
    refused_id = wait_for(org, org.emit("order"), "approval.started")["entity_id"]
    cancelled = org.emit("note")
    note = action("append_event", event_type="noted", entity_type="note", entity_id="1")
    org.apply(triggers=[trigger(name, "never", note) for name in ("deleted", "disabled")])
    org.api("PUT", "inbound-sources/partner", {"format": "cloudevents", "secret": SECRET})
    personal, session = org.emit("profile", email="erase-me"), sign_in(org)
    people = {}
    for login in ("leaver", "demoted", "leaked", "invited"):
        person = {
            "login": login,
            "name": login,
            "password": PASSWORD,
            "roles": ["APPROVER", "AUDITOR"],
        }
        people[login] = f"{USERS}/{org.api('POST', USERS, person)['data']['id']}"
    invitation = org.api("POST", f"{people['invited']}/invite", {})["data"][
        "invitation"
    ]
    stream = f"tenant_id={org.id}&store_id={org.source['store_id']}"
    released = org.api("POST", f"holds?{stream}", {"reason": "closed case"})["id"]
    org.drain(2)
    opened = save(org, "opened", org.api("POST", f"{PROOFS}/{request_id}", {})["data"])
    remember()

    decide(org, request_id, APPROVE, session)
    approved = save(
        org, "approved", org.api("POST", f"{PROOFS}/{request_id}", {})["data"]
    )
    org.api("PATCH", people["leaver"], {"isActive": False})
    org.api("PATCH", people["demoted"], {"roles": ["AUDITOR", "ADMIN"]})
    org.api("PATCH", people["leaked"], {"password": f"new-{PASSWORD}"})
    org.api("DELETE", f"holds/{released}?{stream}")
    erase(org, personal)
    held = org.api("POST", f"holds?{stream}", {"reason": "open case"})["id"]
    decide(org, refused_id, REJECT, session)
    org.api("POST", f"stories/{cancelled}/cancel", {})
    org.api("DELETE", f"triggers/{org.id_of('triggers', 'deleted')}")
    org.api("PUT", f"triggers/{org.id_of('triggers', 'disabled')}", {"enabled": False})
    org.api("DELETE", "inbound-sources/partner")
    go_back()

    enabled = {one["name"]: one["enabled"] for one in org.api("GET", "triggers")["data"]}
    check("deleted" not in enabled and not enabled["disabled"], f"the triggers are {enabled}")
    check(len(org.api("GET", "inbound-sources")["data"]) == 1, "a deleted source is back")
    check(org.api("GET", f"stories/{cancelled}")["status"] == "cancelled", "a cancelled story is back")
    status, response = org.request("POST", f"{REQUESTS}/{refused_id}/transition", {"toState": APPROVE})
    check("ENDED_BEFORE_RESTORE" in str(response), f"a rejected request was approved: {status} {response}")
    check(not can_log_in(org, "leaver", PASSWORD), "a deactivated approver is back")
    check(
        "erase-me" not in str(org.events("shop.profile", org.source["store_id"])),
        "erased data is back",
    )
    check(
        [hold["id"] for hold in org.api("GET", f"holds?{stream}")["data"]] == [held],
        "the holds have changed",
    )
    check(
        org.api("GET", people["demoted"])["data"]["roles"] == ["AUDITOR"],
        "roles are wrong",
    )
    check(
        [can_log_in(org, "leaked", f"{new}{PASSWORD}") for new in ("", "new-")]
        == [False, True],
        "an old password",
    )
    check(
        org.request("GET", f"{USERS}/me", None, session)[0] == 401, "a session is back"
    )
    acceptance = {"invitation": invitation, "password": PASSWORD}
    check(
        org.request("POST", "/approvals/api/v1/auth/accept", acceptance, ANONYMOUS)[0]
        == 401,
        "an invitation is back",
    )
    check(
        org.api("GET", f"{REQUESTS}/{request_id}")["data"].get("restoredAt"),
        "the request hides the restore",
    )
    decide(org, request_id, REJECT, None)
    rejected = save(
        org, "rejected", org.api("POST", f"{PROOFS}/{request_id}", {})["data"]
    )
    bundle = save(org, "bundle", org.api("POST", f"stories/{order}/bundle", {}))
    records = save(org, "records", org.site.cli("rewind", "records", "--tenant", org.id))
    found = [
        verdict(org, approved, evidence) for evidence in (rejected, bundle, records)
    ]
    check(found == ["superseded"] * 3, f"the lost approval is {found}")
    found = verdict(org, opened, rejected, bundle, records)
    check(found == "verified", f"the surviving history is {found}")


def episode_alone_a_restore_keeps_restrictions_and_supersedes_proofs(org):
    restrictions_survive(org, org.site.back_up, org.site.restore)
    yield
    check(doctor(org.site, "rewind") == "warn", "the doctor ignores the restore")
    org.site.cli("rewind", "accept")
    check(doctor(org.site, "rewind") == "ok", "the acceptance had no effect")


def client(database, program, *arguments):
    subprocess.run(
        [database.programs / program, "-d", database.url, *arguments],
        check=True,
        capture_output=True,
    )


def commit_mode(database, mode):
    client(
        database,
        "psql",
        "-c",
        f"ALTER SYSTEM SET synchronous_commit = {mode}",
        "-c",
        "SELECT pg_reload_conf()",
    )


def detach_standby(site):
    check(
        doctor(site, "replication") == "ok", "a synchronous standby is not recognized"
    )
    commit_mode(site.database, "local")
    until(
        "a warning about the asynchronous standby",
        lambda: doctor(site, "replication") == "warn",
    )
    site.database.kill(site.database.standby)


def switch_servers(database):
    database.kill(database.primary)
    database.launch(database.standby)
    database.primary, database.standby = database.standby, database.primary


def fail_over(site):
    switch_servers(site.database)
    # Sessions that begin on the standby outlive its promotion.
    for node in site.nodes:
        until(
            f"{node.name} to reach the standby",
            lambda node=node: (
                node.request("GET", "/api/v1/triggers", headers=ANY_ORGANIZATION)[0]
                == 200
            ),
        )
    commit_mode(site.database, "local")
    site.database.run("pg_ctl", site.database.primary, "promote", "-w")
    wait_for_halt(site)
    # A node also closes its gate while it checks. The halt survives a crash once the loss is stored.
    until(
        "the loss to be listed",
        lambda: site.cli("rewind", "status", exits=(0, 1))["losses"],
    )


def wait_for_halt(site):
    for node in site.nodes:
        until(
            f"{node.name} to halt",
            lambda node=node: "rewind" in str(node.request("GET", "/ready")),
            secs=40,
        )


def replace_standby(site):
    shutil.rmtree(site.database.data(site.database.standby))
    commit_mode(site.database, "on")
    site.database.add_standby()
    site.wait_until_ready()


def episode_alone_an_asynchronous_failover_halts_until_it_is_accepted(org):
    site = org.site
    org.deploy_contract()
    org.apply(
        triggers=[
            trigger(
                "pay",
                "approval.approved",
                org.payment(amount := next(org.amounts)),
                signed_by="node",
            )
        ]
    )

    def go_back():
        until("the payment", lambda: org.paid()[amount])
        site.wait_for_follower()
        fail_over(site)
        site.nodes[0].kill()
        site.nodes[0].start()
        wait_for_halt(site)
        check(doctor(site, "rewind") == "fail", "the doctor ignores the halt")
        check(site.cli("rewind", "status", exits=(1,))["losses"], "no loss is listed")
        site.cli("rewind", "accept", "--yes")
        replace_standby(site)

    restrictions_survive(org, lambda: detach_standby(site), go_back)
    until("the chain to recover the payment", lambda: org.paid()[amount])
    org.fund(1)
    # The chain has the payment, but its event was lost with its approval.
    org.must_pay.add(amount)
    org.unrecorded[amount] = 1
    yield


def episode_alone_a_halt_ends_when_the_data_returns(org):
    site, receiver = org.site, org.receiver(deduplicates=False)
    org.apply(
        triggers=[trigger("ship", "shop.order", action("rest", url=receiver.url))]
    )
    receiver.status = 503
    org.emit("order")
    until("an attempt", lambda: receiver.requests)
    epochs = [epoch["id"] for epoch in site.cli("rewind", "status")["epochs"]]
    detach_standby(site)
    receiver.status = 200
    org.drain(1)
    notes = [org.emit("note") for _ in site.nodes]
    fail_over(site)
    switch_servers(site.database)
    replace_standby(site)
    check(
        [event["event_id"] for event in org.events("shop.note", org.source["store_id"])]
        == notes,
        "events are lost",
    )
    check(
        len(receiver.effects()) == 1, "the rewound database's job was delivered again"
    )
    check(
        [epoch["id"] for epoch in site.cli("rewind", "status")["epochs"]] == epochs,
        "a loss was recorded",
    )
    yield


def episode_alone_a_reloaded_dump_keeps_restrictions(org):
    site, dump = org.site, org.site.folder / f"{org.id}.dump"

    def go_back():
        site.wait_for_follower()
        for node in site.nodes:
            node.process.terminate()
        for node in site.nodes:
            node.process.wait()
        client(site.database, "psql", "-c", "DROP SCHEMA public CASCADE")
        client(site.database, "pg_restore", "--exit-on-error", dump)
        for node in site.nodes:
            node.start()
        site.wait_until_ready()

    restrictions_survive(
        org,
        lambda: client(site.database, "pg_dump", "-Fc", "-n", "public", "-f", dump),
        go_back,
    )
    causes = [event["payload"]["cause"] for event in org.events("bowline.restored")]
    check(causes == ["reload"], f"the journal has {causes}")
    yield


def episode_alone_a_promotion_without_a_loss_is_recorded(org):
    bundle = save(
        org, "bundle", org.api("POST", f"stories/{org.emit('note')}/bundle", {})
    )
    session = sign_in(org)
    org.site.database.promote()
    causes = until(
        "a record",
        lambda: [event["payload"]["cause"] for event in org.events("bowline.restored")],
    )
    org.site.wait_until_ready()
    check(causes == ["promotion"], f"the journal has {causes}")
    check(
        verdict(org, bundle, save(org, "records", org.site.cli("rewind", "records", "--tenant", org.id)))
        == "verified",
        "a proof is void",
    )
    org.api("GET", f"{USERS}/me", None, session)
    yield


def episode_alone_a_resent_event_waits_for_the_standby(org):
    site, database = org.site, org.site.database
    event = {"specversion": "1.0", "id": "resent", "source": "/shop", "type": "note", "data": {}}
    headers = {"Authorization": f"Bearer {SECRET}", "Content-Type": "application/cloudevents+json"}
    org.api("POST", org.source["path"], event, headers)
    database.kill(database.standby)
    with ThreadPoolExecutor() as pool:
        resent = pool.submit(site.nodes[0].request, "POST", org.source["path"], event, headers)
        try:
            health = doctor(site, "replication")
            is_acknowledged = resent.done() and not resent.exception() and resent.result()[0] in range(200, 300)
        finally:
            database.launch(database.standby)
    site.wait_until_ready()
    check(not is_acknowledged, "an event was acknowledged without a standby")
    check(health == "fail", "the doctor ignores the missing standby")
    yield
    org.api("POST", org.source["path"], event, headers)
    check(len(org.events("shop.note", org.source["store_id"])) == 1, "the event was stored twice")


for _episode in (
    episode_alone_a_resent_event_waits_for_the_standby,
    episode_alone_an_asynchronous_failover_halts_until_it_is_accepted,
    episode_alone_a_halt_ends_when_the_data_returns,
    episode_alone_a_reloaded_dump_keeps_restrictions,
    episode_alone_a_promotion_without_a_loss_is_recorded,
):
    _episode.topologies = ("postgres-cluster",)
