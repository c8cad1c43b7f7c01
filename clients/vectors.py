"""Computes `vectors.json` from the written rules: docs/reference/signing.md and docs/reference/wire.md.

It shares no code with the clients or the node, so that a mistake in one of them can't hide in the vectors. Run it as
`python3 vectors.py > vectors.json`; it needs `cryptography`. The result is the same each time.
"""

import hashlib
import hmac
import json
from base64 import b64decode, b64encode
from uuid import UUID

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

TENANT, STORE = "00000000-0000-0000-0000-000000000001", "00000000-0000-0000-0000-000000000002"
AGENT, SEQUENCER = "22222222-2222-2222-2222-222222222222", "33333333-3333-3333-3333-333333333333"
# The seed of the first test of RFC 8032, section 7.1.
AGENT_SEED = bytes.fromhex("9d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60")
SEQUENCER_SEED = bytes([9] * 32)
KEY_VERSION = 3
TIME = "2025-01-01T00:00:00.123+00:00"
ZERO = bytes(32)


def u32(number):
    return number.to_bytes(4, "big")


def u64(number):
    return number.to_bytes(8, "big")


def text(value):
    return u32(len(value.encode())) + value.encode()


def uuid(value):
    return UUID(value).bytes


def sha256(domain, *parts):
    return hashlib.sha256(domain.encode() + b"".join(parts)).digest()


def public(seed):
    return Ed25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()


def sign(seed, message):
    return Ed25519PrivateKey.from_private_bytes(seed).sign(message)


STREAM = uuid(TENANT) + uuid(STORE)


def signing_parts(event):
    """The preimage of an event's signing hash, each part with its name."""
    return [
        ("domain", b"VES_EVENTSIG_V1"),
        ("ves_version", u32(1)),
        ("tenant_id", uuid(TENANT)),
        ("store_id", uuid(STORE)),
        ("event_id", uuid(event["event_id"])),
        ("source_agent_id", uuid(AGENT)),
        ("agent_key_id", u32(1)),
        ("entity_type", text(event["entity_type"])),
        ("entity_id", text(event["entity_id"])),
        ("event_type", text(event["event_type"])),
        ("created_at", text(event["created_at"])),
        ("payload_kind", u32(0)),
        ("payload_plain_hash", sha256("VES_PAYLOAD_PLAIN_V1", event["canonical"].encode())),
        ("payload_cipher_hash", ZERO),
    ]


def signing_hash(event):
    return hashlib.sha256(b"".join(part for _, part in signing_parts(event))).digest()


def envelope(event):
    """The event as JSON text. The payload keeps the spelling that it was given."""
    plain_hash = sha256("VES_PAYLOAD_PLAIN_V1", event["canonical"].encode())
    fields = {
        "ves_version": 1, "event_id": event["event_id"], "tenant_id": TENANT, "store_id": STORE,
        "source_agent_id": AGENT, "agent_key_id": 1, "entity_type": event["entity_type"],
        "entity_id": event["entity_id"], "event_type": event["event_type"], "created_at": event["created_at"],
        "payload_kind": 0, "payload": "PAYLOAD", "payload_plain_hash": "0x" + plain_hash.hex(),
        "payload_cipher_hash": "0x" + ZERO.hex(),
        "agent_signature": "0x" + sign(AGENT_SEED, signing_hash(event)).hex(),
    }
    written = json.dumps(fields, separators=(",", ":"), ensure_ascii=False)
    return written.replace('"PAYLOAD"', event["payload"])


def receipt_hash(event, number):
    return sha256("VES_RECEIPT_V1", STREAM, uuid(event["event_id"]), u64(number), signing_hash(event))


def attestation_hash(event, number):
    parts = receipt_hash(event, number), text(TIME), uuid(SEQUENCER), u32(KEY_VERSION)
    return sha256("BOWLINE_RECEIPT_V2", *parts)


def node(a, b):
    return sha256("BOWLINE_RECEIPT_NODE_V3", min(a, b), max(a, b))


def receipt(event, number, root=None, path=()):
    """A receipt of version 2, or with a root and the path to it of version 3."""
    own = attestation_hash(event, number)
    attestation = {"version": 3 if path else 2, "hash": own.hex()}
    if path:
        attestation["path"] = [sibling.hex() for sibling in path]
    attestation["signature"] = sign(SEQUENCER_SEED, root or own).hex()
    return {
        "sequencerId": SEQUENCER, "eventId": event["event_id"], "sequenceNumber": number, "sequencedAt": TIME,
        "receiptHash": receipt_hash(event, number).hex(), "signatureAlg": "ed25519",
        "sequencerSignature": sign(SEQUENCER_SEED, receipt_hash(event, number)).hex(),
        "sequencerKeyVersion": KEY_VERSION, "receiptSignatureScheme": 1, "tenantId": TENANT, "storeId": STORE,
        "attestation": attestation,
    }


def leaf(event, number):
    return sha256("VES_LEAF_V1", STREAM, u64(number), signing_hash(event), sign(AGENT_SEED, signing_hash(event)))


def commitment(batch_id, leaves, start, before, corrects=None, wrong=False):
    """A commitment over one to four leaves, with its tree."""
    padded = 1 << (len(leaves) - 1).bit_length()
    levels = [leaves + [sha256("VES_PAD_LEAF_V1")] * (padded - len(leaves))]
    while len(levels[-1]) > 1:
        below = levels[-1]
        levels.append([sha256("VES_NODE_V1", *below[at : at + 2]) for at in range(0, len(below), 2)])
    end, root = start + len(leaves) - 1, bytes([7] * 32) if wrong else levels[-1][0]
    state = sha256(
        "VES_STATE_ROOT_V1", sha256("VES_STREAM_V1", STREAM), before, root, u64(start), u64(end), u32(len(leaves))
    )
    fields = {
        "batch_id": batch_id, "tenant_id": TENANT, "store_id": STORE, "ves_version": 1,
        "tree_depth": len(levels) - 1, "leaf_count": len(leaves), "padded_leaf_count": padded,
        "merkle_root": root.hex(), "prev_state_root": before.hex(), "new_state_root": state.hex(),
        "sequence_start": start, "sequence_end": end, "committed_at": TIME,
    }
    if corrects:
        fields["corrects"] = corrects
    return fields, levels, state


def proof(event, number, committed, levels):
    index, path = number - committed["sequence_start"], []
    for level in levels[:-1]:
        path.append(level[(index >> len(path)) ^ 1].hex())
    return {
        "tenant_id": TENANT, "store_id": STORE, "sequence_number": number, "event_id": event["event_id"],
        "batch_id": committed["batch_id"], "merkle_root": committed["merkle_root"], "leaf_hash": levels[0][index].hex(),
        "leaf_index": index, "proof_path": path, "directions": [index >> at & 1 == 0 for at in range(len(path))],
        "leaf_count": committed["leaf_count"], "sequence_start": committed["sequence_start"],
        "sequence_end": committed["sequence_end"], "prev_state_root": committed["prev_state_root"],
        "new_state_root": committed["new_state_root"],
    }


def line(value):
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False)


def export(body, count, keys_public=None):
    """The lines of an export between the header and the end line that they get here."""
    header = {
        "bowline_export": 1, "tenant_id": TENANT, "store_id": STORE, "sequence_start": 1, "sequence_end": count,
        "event_count": count, "exported_at": TIME, "sequencer_keys": [
            {"key_version": KEY_VERSION, "sequencer_id": SEQUENCER, "public_key": "0x" + public(SEQUENCER_SEED).hex()}
        ],
    }
    key = {"agent_id": AGENT, "agent_key_id": 1, "public_key": "0x" + public(AGENT_SEED).hex()}
    content = "".join(one + "\n" for one in [line(header), line({"agent_key": key}), *body])
    content_hash = "0x" + hashlib.sha256(content.encode()).hexdigest()
    end = {"event_count": count, "head_sequence": count, "content_hash": content_hash}
    return content + line({"end": end}) + "\n"


def main():
    first = {
        "event_id": "11111111-1111-1111-1111-111111111111", "entity_type": "InventoryItem", "entity_id": "WIDGET-001",
        "event_type": "Adjusted", "created_at": "2025-01-01T00:00:00Z", "payload": '{"delta":100,"reason":"test"}',
        "canonical": '{"delta":100,"reason":"test"}',
    }
    second = {
        "event_id": "11111111-1111-1111-1111-111111111112", "entity_type": "größe", "entity_id": "\U0001f600 \u00e9",
        "event_type": "Adjusted", "created_at": "2025-01-01T01:00:00.5+01:00",
        "payload": '{ "b" : [1.50, null, 1e21], "a" : "\\u20ac\\u0001" }',
        "canonical": '{"a":"€\\u0001","b":[1.5,null,1e+21]}',
    }
    third = {**first, "event_id": "11111111-1111-1111-1111-111111111113", "payload": "null", "canonical": "null"}
    events = [first, second, third]
    numbered = list(zip(events, (1, 2, 3)))

    # Sealed together: the third hash stands in the second level as it is.
    hashes = [attestation_hash(event, number) for event, number in numbered]
    pair = node(hashes[0], hashes[1])
    paths, root = [(hashes[1], hashes[2]), (hashes[0], hashes[2]), (pair,)], node(pair, hashes[2])
    together = [receipt(event, number, root, path) for (event, number), path in zip(numbered, paths)]

    leaves = [leaf(event, number) for event, number in numbered]
    batches = [f"44444444-4444-4444-4444-44444444444{n}" for n in (1, 2, 3)]
    whole, levels, _ = commitment(batches[0], leaves, 1, ZERO)
    lines = [
        f'{{"event":{envelope(event)[:-1]},"sequence_number":{number},"sequenced_at":"{TIME}"}},'
        f'"receipt":{line(sealed)}}}'
        for (event, number), sealed in zip(numbered, together)
    ]
    valid = export([*lines, line({"commitment": whole})], 3)
    # The first commitment has a wrong root, which the last one corrects.
    wrong, _, after = commitment(batches[0], leaves[:2], 1, ZERO, wrong=True)
    rest, _, after = commitment(batches[1], leaves[2:], 3, after)
    right, _, _ = commitment(batches[2], leaves[:2], 1, after, corrects=batches[0])
    chain = [line({"commitment": one}) for one in (wrong, rest, right)]
    corrected = export([lines[0], lines[1], chain[0], lines[2], *chain[1:]], 3)
    uncorrected = export([lines[0], lines[1], chain[0], lines[2], chain[1]], 3)
    broken = {
        "a payload was changed": (export([lines[0].replace('"delta":100', '"delta":999'), *lines[1:]], 3), 1),
        "a name stands twice": (export([lines[0].replace('{"delta"', '{"delta":1,"delta"'), *lines[1:]], 3), 1),
        "an event is missing": (export([lines[0], lines[2]], 3), 2),
        "a receipt has another time": (export([lines[0], lines[1].replace(".123", ".124"), lines[2]], 3), 2),
        "a member that no signature covers": (export([*lines[:2], lines[2].replace('"event_id"', '"x":1,"event_id"', 1)], 3), 3),
        "a root is wrong": (uncorrected, None),
        "the file is cut off": (valid[:-20], None),
        "the file was changed past all hashes": (valid.replace('"exported_at":"2025', '"exported_at":"2024'), None),
    }

    proof_time = "2026-01-02T03:04:05+00:00"
    possession = sha256(
        "BOWLINE_POP_V2", text("register"), uuid(TENANT), uuid(AGENT), u32(1), text(proof_time), public(AGENT_SEED)
    )
    secret, webhook_body = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw", '{"test": 2432232314}'
    webhook_id, webhook_time = "msg_p5jXN8AQM9LWM0D4loKWxJek", "1614265330"
    signed = f"{webhook_id}.{webhook_time}.{webhook_body}".encode()
    mac = hmac.digest(b64decode(secret.removeprefix("whsec_")), signed, "sha256")

    vectors = {
        "tenant_id": TENANT, "store_id": STORE,
        "agent": {"agent_id": AGENT, "key_id": 1, "seed": AGENT_SEED.hex(), "public_key": public(AGENT_SEED).hex()},
        "sequencer": {"sequencer_id": SEQUENCER, "key_version": KEY_VERSION, "public_key": public(SEQUENCER_SEED).hex()},
        "canonical": [
            ['{ "b": 2, "a": 1.0 }', '{"a":1,"b":2}'],
            ['{"\\ufb33":1,"\\ud83d\\ude00":2,"\\u00f6":3,"":4}', '{"":4,"ö":3,"😀":2,"\ufb33":1}'],
            ['[1e21, 1E-7, 0.000001, 100000000000000000000, -0.0, 4.50]', "[1e+21,1e-7,0.000001,100000000000000000000,0,4.5]"],
            ['"\\u0000\\b\\t\\n\\f\\r\\"\\\\\\/\\u007f\\u2028"', '"\\u0000\\b\\t\\n\\f\\r\\"\\\\/\x7f\u2028"'],
            ["[19.989999999999998,-600000000000000.12,9.9999999999999992e+22]", "[19.99,-600000000000000.1,1e+23]"],
            ["9007199254740994", "9007199254740994"], ["[]", "[]"], [" null ", "null"],
        ],
        "refused": [
            "9007199254740993", "4.9999999999999999999", "1e400", "1e-400", '{"a":1,"a":2}', '{"a":1,"\\u0061":2}',
            '"\\ud800"', "[1,]", "01", "NaN", "'a'", '"\t"', "", "1 2", "[" * 200 + "]" * 200,
        ],
        "events": [
            {
                **event, "preimage": [[name, part.hex()] for name, part in signing_parts(event)],
                "signing_hash": signing_hash(event).hex(), "envelope": envelope(event),
                "leaf_hash": leaf(event, number).hex(), "receipt": receipt(event, number),
                "receipt_together": sealed, "proof": proof(event, number, whole, levels),
            }
            for (event, number), sealed in zip(numbered, together)
        ],
        "commitment": whole,
        "exports": {"valid": valid, "corrected": corrected},
        "broken_exports": [{"what": what, "text": text, "sequence_number": at} for what, (text, at) in broken.items()],
        "possession": {"time": proof_time, "signature": sign(AGENT_SEED, possession).hex()},
        "webhook": {
            "secret": secret, "body": webhook_body, "now": 1614265400, "headers": {
                "webhook-id": webhook_id, "webhook-timestamp": webhook_time,
                "webhook-signature": "v1,AAAA v1," + b64encode(mac).decode(),
            },
        },
    }
    print(json.dumps(vectors, indent=1, ensure_ascii=False))


main()
