"""Closed approvals are erased whole, and an organization's stories are archived."""

from deployment import check, until
from organization import action, trigger

from episodes.stories import APPROVE, REQUESTS, WORKFLOW, decide, review, wait_for


def approve_an_order(org, name):
    order = org.emit("order", name=name)
    request_id = wait_for(org, order, "approval.started")["entity_id"]
    decide(org, request_id, APPROVE, None)
    wait_for(org, order, "noted")
    return order, request_id


def episode_alone_an_archived_approval_stays_erased_after_a_restore(org):
    site = org.site
    note = action("append_event", event_type="noted", entity_type="note", entity_id="1", store_id=org.id)
    triggers = [review("shop.order", {"name": "{{ body.data.name }}"}), trigger("note", "approval.approved", note)]
    org.apply(workflows=[WORKFLOW], triggers=triggers)
    (archive := site.folder / "archive").mkdir()
    for node in site.nodes:
        node.settings["archive"] = {"destination": str(archive), "interval_secs": 0}
        site.restart(node)
    (order, erased), (_, kept) = approve_an_order(org, "erase-me"), approve_an_order(org, "keep-me")
    policy = ["archive", "policy", "--all-stores", "--keep", "0s", "--tenant", org.id]
    until("events to be due", lambda: site.cli(*policy)["ready_events"])
    check(site.cli("archive", "run")["events"], "nothing was archived")
    site.back_up()
    site.cli("events", "erase", "--approval", erased, "--whole", "--tenant", org.id, "--reason", "requested", "--yes")
    yield
    site.restore()
    until("the erasure to be repeated", lambda: org.api("GET", "erasures/health")["pending"] == 0)
    status, gone = org.request("GET", f"{REQUESTS}/{erased}")
    check(status == 410 and gone["error"]["details"]["status"] == "APPROVED", f"the erased approval is {gone}")
    listed = org.api("GET", REQUESTS)["data"]
    check([one["id"] for one in listed] == [kept] and "keep-me" in str(listed), f"the list is {listed}")
    check(("approval.approved", "noted") in org.proven(order), "erasure cut the story short")
    approve_an_order(org, "later")
