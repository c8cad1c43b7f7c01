"""Operators find, await and cancel stories, while agents call a named action that needs approval."""

from deployment import check, until
from organization import action, agent, trigger

from episodes.stories import APPROVE, WORKFLOW, decide, sign_in, wait_for


def episode_only_the_story_that_was_not_cancelled_pays(org):
    receiver, person = org.receiver(), sign_in(org)
    rules = {"idempotent": True, "approval": {"workflow": "Purchase"}, "callers": ["agent:clerk"]}
    content = {"tool": "refund", "arguments": {"amount": "{{ body.data.amount }}"}}
    org.apply(
        workflows=[WORKFLOW],
        actions=[{"name": "refund", **action("rest", url=receiver.url), **rules}],
        agents=[agent("clerk", "tool-caller", actions={"refund": {"use": "refund"}})],
        triggers=[trigger("refund", "shop.return", action("send_to_agent", agent="clerk", content=content))],
    )

    def listed(status):
        return {story["id"] for story in org.api("GET", f"stories?status={status}")["data"]}

    kept, cancelled = org.emit("return", amount=1), org.emit("return", amount=2)
    yield
    until("both stories to await approval", lambda: listed("awaiting_approval") == {kept, cancelled})
    # Both calls are approved, and wait for their agent.
    org.api("POST", "agents/clerk/suspend", {})
    for story in (kept, cancelled):
        decide(org, wait_for(org, story, "approval.started")["entity_id"], APPROVE, person)
        yield
    until("the cancellation", lambda: org.request("POST", f"stories/{cancelled}/cancel", {})[0] == 200)
    yield
    org.api("POST", "agents/clerk/resume", {})
    until("both stories to settle", lambda: (listed("idle"), listed("cancelled")) == ({kept}, {cancelled}))
    check(receiver.effects() == [{"amount": 1}], f"the receiver acted on {receiver.effects()}")
    check(("shop.return", "story.cancelled") in org.proven(cancelled), "the bundle lacks the cancellation")
