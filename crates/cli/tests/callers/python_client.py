"""Calls the refund action with the synchronous and the asynchronous Python client."""

import asyncio
from unittest import TestCase

from project import AGENT_KEY, ORGANIZATION, URL, Deadline, admin, agent, request_for, reviewer

from bowline_ves import Agent, ApiError, AsyncClient, CallFailed, CallTimeout, Stream, verify_bundle

raises = TestCase().assertRaisesRegex


def synchronous() -> bytes:
    """Returns the proof of an approved call."""
    # The receiver rejects the first request.
    call = agent.call_action("refund", {"order": "retried", "amount": 1}, idempotency_key="retried")
    with raises(CallFailed, "failed"):
        call.wait(60)
    assert call.retry().wait(60).result == "seen"
    with raises(ApiError, "^409"):
        agent.call_action("refund", {"order": "retried", "amount": 2}, idempotency_key="retried")
    with raises(ApiError, "^400") as invalid:
        agent.call_action("refund", {"order": "invalid", "amount": "2"}, idempotency_key="invalid")
    assert "amount" in invalid.exception.details["field"]

    author, stream = Agent.create(), Stream(ORGANIZATION, ORGANIZATION)
    admin.register(author, ORGANIZATION)
    order, note = (author.sign(stream, kind, "order", "approved", {}) for kind in ("order.returned", "order.noted"))
    admin.append([order]).receipt(order)
    call = agent.call_action("refund", {"order": "approved", "amount": 140}, idempotency_key="approved", caused_by=order)
    with raises(CallTimeout, "awaiting_approval"):
        call.wait(0)
    request = request_for("approved")
    with raises(ValueError, "0 transitions"):
        agent.approve(agent.approval(request["id"]))
    reviewer.approve(request)
    admin.append([note], caused_by=agent.get_call(call.id).wait(60)).receipt(note)
    story = agent.story(order)
    assert story["id"] == call.story_id and note["event_id"] in [step["event_id"] for step in story["steps"]], story
    bundle = agent.prove(call)

    call = agent.call_action("refund", {"order": "abandoned", "amount": 140}, idempotency_key="abandoned")
    admin.retry_story(call)
    admin.cancel_story(call, "a duplicate")
    with raises(CallFailed, "cancelled"):
        call.wait(60)
    return bundle


async def asynchronous() -> None:
    client = AsyncClient(URL, AGENT_KEY)
    small, rejected, cancelled = [
        await client.call_action("refund", {"order": order, "amount": amount}, idempotency_key=order)
        for order, amount in [("small", 5), ("rejected", 500), ("cancelled", 500)]
    ]
    assert (await small.wait(60)).http_status == 200
    assert (await cancelled.cancel()).state == "cancelled"
    with raises(CallTimeout, "awaiting_approval"):
        await rejected.wait(0.1)
    reviewer.reject(request_for("rejected"), "no receipt")
    with raises(CallFailed, "no receipt"):
        await rejected.wait(60)
    deadline = Deadline("the story to become idle")
    while small.story_id not in [story["id"] async for story in client.stories(status="idle")]:
        await asyncio.sleep(deadline.next_delay())


proof = synchronous()
asyncio.run(asynchronous())
verify_bundle(proof, sequencer_keys=admin.sequencer_keys().values())
