"""Two instances of StateSet's `stateset-embedded` exchange events through a node, whose URL and API key are the arguments."""

import json
import sys

from stateset_embedded import SyncRuntime

import bowline_ves as ves

URL, KEY = sys.argv[1:]
STREAM, AGENT = ves.Stream.create(), ves.Agent.create()


def runtime(agent):
    engine = {"agent_id": agent.agent_id, "tenant_id": STREAM.tenant_id, "store_id": STREAM.store_id}
    engine.update(batch_size=2, buffer_capacity=100, outbox_capacity=100)
    auth = {"type": "api_key", "value": KEY}
    return SyncRuntime(json.dumps({"sequencer_base_url": URL, "engine": engine, "agent_key_id": 1, "auth": auth}))


def event(number, base_version):
    """The library does not sign, so the application gives it a signed event."""
    time = "2026-01-02T03:04:05+00:00"
    signed = AGENT.sign(STREAM, "order.changed", "order", "o-1", {"total": number, "note": "größer"}, created_at=time)
    return json.dumps(
        {
            **{name: signed[name] for name in ("event_type", "entity_type", "entity_id", "payload")},
            "id": signed["event_id"],
            "sequence": 0,
            "hash": signed["payload_plain_hash"][2:],
            "signature": signed["agent_signature"],
            "base_version": base_version,
            "timestamp": time,
        }
    )


def push(events):
    writer = runtime(AGENT)
    for one in events:
        writer.record_event_json(one)
    for _ in events:
        writer.push()
    return {
        "pending": writer.pending_count,
        "confirmed": [one["remote_sequence"] for one in json.loads(writer.confirmations_json())],
        "rejected": [one["rejection"]["code"] for one in json.loads(writer.dead_letters_json())],
    }


ves.Client(URL, KEY).register(AGENT, STREAM.tenant_id)
EVENTS = [event(number, number) for number in range(5)]
result = {"first": push(EVENTS), "replay": push([EVENTS[4], event(9, 0)])}
reader = runtime(ves.Agent.create())
reader.refresh_remote_head()
result["head"] = reader.remote_head
reader.full_sync()
result["pulled"] = [one["payload"]["total"] for one in json.loads(reader.buffered_events_json())]
print(json.dumps(result))
