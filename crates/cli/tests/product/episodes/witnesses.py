"""A witness and a monitor follow the deployment: no alarm without a restore, and one after each restore."""

from counterparty import Counterparty
from deployment import check, until
from organization import JOURNAL, action, trigger

from episodes.actions import call, define, ends
from episodes.retention import approve_an_order
from episodes.stories import APPROVE, WORKFLOW, decide, review, sign_in


def configure(site, section):
    for node in site.nodes:
        node.settings["checkpoints"] = section
        site.restart(node)


def prove_an_order(org, *witnesses):
    """Runs a story, and verifies its bundle with a policy that needs all witnesses."""
    site = org.site
    order, _ = approve_an_order(org, "witnessed")
    bundle, policy = site.folder / f"{order}.json", site.folder / "policy"
    lines = [f"log {site.cli('checkpoints', 'status')['keys'][-1]}", *(f"witness {w.name} {w.key}" for w in witnesses)]
    policy.write_text("\n".join([*lines, f"group both all {' '.join(w.name for w in witnesses)}", "quorum both"]))
    site.cli("prove", order, "--tenant", org.id, "--witnessed", "--timeout", "90", "--out", bundle)
    cosigners = site.cli("verify", "bundle", bundle, "--policy", policy)["checkpoint"]["witnesses"]
    check(len(cosigners) == len(witnesses), f"the bundle is cosigned by {cosigners}")


def audit_a_refund(org, monitor):
    """An audit with an approved call meets the last policy and the monitor's root, and only if it is witnessed."""
    person = sign_in(org)
    define(org, org.receiver(), approval={"role": "APPROVER"})
    made = call(org, 500)
    decide(org, made["approval_id"], APPROVE, person)
    ends(org, made, "succeeded")
    file, policy = org.site.folder / "witnessed.ndjson", org.site.folder / "policy"
    org.cli("audit", "--witnessed", "--timeout", "90", "--out", file)
    journal = next(head for head in monitor.cli("status")["streams"] if head["store_id"] == JOURNAL)
    root, end = journal["state_root"], journal["sequence_number"]
    # The journal may have grown, and a file must not be older than the root.
    org.cli("audit", "--witnessed", "--timeout", "90", "--out", file)
    report = org.cli("verify", "audit", file, "--policy", policy, "--root", root, "--proven-calls")
    check([one["approval"] for one in report["calls"]] == ["approved"], f"the audit lists {report['calls']}")
    check(report["completeness"]["confirmed_through"] == end, f"the monitor has {journal}: {report['completeness']}")
    org.cli("audit", "--out", file)
    org.cli("verify", "audit", file, "--policy", policy, exits=(1,))


def episode_alone_only_a_restore_raises_an_alarm(org):
    site = org.site
    note = action("append_event", event_type="noted", entity_type="note", entity_id="1", store_id=org.id)
    triggers = [review("shop.order", {"name": "{{ body.data.name }}"}), trigger("note", "approval.approved", note)]
    org.apply(workflows=[WORKFLOW], triggers=triggers)
    witness, monitor = Counterparty(site, "notary"), Counterparty(site, "supplier")
    witnesses = [witness.setting(), monitor.setting()]
    try:
        configure(site, {"origin": "shop.example/log", "interval_ms": 200, "witnesses": witnesses})
        witness.start()
        monitor.start(org.id)
        prove_an_order(org, witness, monitor)
        site.back_up()
        site.crash(site.nodes[0])
        for _ in range(2):
            witness.start()
            prove_an_order(org, witness, monitor)
            yield
            check(not (alarms := monitor.open_alarms()), f"alarms without a restore: {alarms}")
            site.restore()
            until("the monitor's alarm", lambda: "lost its committed events" in str(monitor.open_alarms()))
            alarms = monitor.open_alarms()
            check([alarm["kind"] for alarm in alarms] == ["restore"], f"a restore raised {alarms}")
            monitor.cli("accept", alarms[0]["id"])
        prove_an_order(org, witness, monitor)
        heads = monitor.cli("status")["streams"]
        # The proof has committed the approvals, but not necessarily the journal.
        check(len(heads) == 2 and any(head["state_root"] for head in heads), f"the monitor's heads are {heads}")
        audit_a_refund(org, monitor)
        check(not (alarms := witness.open_alarms() + monitor.open_alarms()), f"further alarms: {alarms}")
    finally:
        witness.stop()
        monitor.stop()
    configure(site, {})
