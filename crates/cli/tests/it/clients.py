"""What an application does with the Python client, over a connection that fails. It prints one JSON object."""

import json
import sys

import bowline_ves as ves

given = json.load(sys.stdin)
client = ves.Client(given["url"], api_key=given["key"])
agent, stream = ves.Agent.create(), ves.Stream.create()
client.register(agent, stream.tenant_id)

payloads = [{"amount": 12.50}, "größe 😀", [1e21, None], {"b": 1, "a": {"": True}}, 9007199254740992]
events = [agent.sign(stream, "t", "e", str(n), payload) for n, payload in enumerate(payloads)]
forged = {**events[0], "event_id": ves.Stream.create().store_id}
appended = client.append([*events, forged])
keys = client.sequencer_keys()
commitment = client.commit(stream)
for event in events:
    receipt = appended.receipt(event)
    ves.verify_receipt(receipt, event, keys)
    ves.verify_proof(client.proof(stream, receipt["sequenceNumber"]), event, commitment["merkle_root"])
for event in client.events(stream):
    ves.verify_event(event, agent.public_key)
report = ves.verify_export(client.export(stream), sequencer_keys=keys.values())

followed = []
for event in client.follow(stream):
    followed.append(event["sequence_number"])
    if len(followed) == len(events):
        client.append([agent.sign(stream, "t", "e", "late", None)])
    if len(followed) > len(events):
        break

consumed = []
for ending in (3, 7):
    for event in client.consume(stream, "all", event_types=["t"]):
        consumed.append(event["sequence_number"])
        if len(consumed) == ending:
            break

try:
    appended.receipt(forged)
except ves.Rejected as error:
    rejected = error.reason
try:
    client.event(stream, forged["event_id"])
except ves.ApiError as error:
    missing = error.code

webhook = given["webhook"]
answers = {
    "rejections": [[rejection["index"], rejected] for rejection in appended.rejections],
    "exported": report.sequence_end,
    "committed": [one["merkle_root"] for one in report.commitments] == [commitment["merkle_root"]],
    "followed": followed,
    "consumed": consumed,
    "head": client.head(stream),
    "nothing_to_commit": client.commit(stream)["sequence_start"] == 6 and client.commit(stream) is None,
    "missing": missing,
    "delivery": ves.verify_webhook(webhook["secret"], webhook["headers"], webhook["body"].encode()),
}
print(json.dumps(answers))
