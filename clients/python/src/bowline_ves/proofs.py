"""What a sequencer signs and commits to: receipts, inclusion proofs, commitments (docs/reference/wire.md).

Each function takes the JSON object as the API gives it, and raises `VerificationError` if it doesn't hold.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from .signing import (
    ZERO,
    VerificationError,
    check_event_format,
    check_receipt_format,
    is_signed,
    sha256,
    signing_hash,
    sized,
    u32,
    u64,
    unhex,
    uuid_bytes,
)

#: Hashes of an attestation's path at most.
ATTESTATION_PATH_MAX = 16
#: Hashes of an inclusion proof's path at most.
PROOF_PATH_MAX = 64

#: Public keys by sequencer id and key version, as a receipt names them.
SequencerKeys = Mapping[tuple[str, int], bytes]

_PAD_LEAF = sha256("VES_PAD_LEAF_V1")


def verify_receipt(receipt: Mapping[str, Any], event: Mapping[str, Any], sequencer_keys: SequencerKeys) -> None:
    """Checks that one of these keys gave this event its number at that time.

    The keys must come from a source that you trust: `Client.sequencer_keys` asks the node that made the receipt.
    """
    check_event_format(event)
    check_receipt_format(receipt)
    signer = receipt["sequencerId"], receipt["sequencerKeyVersion"]
    sequencer_key = sequencer_keys.get(signer)
    if sequencer_key is None:
        raise VerificationError(f"the key version {signer[1]} of sequencer {signer[0]} is not known")
    tenant_id, store_id, event_id = (uuid_bytes(receipt[name]) for name in ("tenantId", "storeId", "eventId"))
    if (tenant_id, store_id, event_id) != tuple(
        uuid_bytes(event[name]) for name in ("tenant_id", "store_id", "event_id")
    ):
        raise VerificationError("the receipt is of another event")
    number = receipt["sequenceNumber"]
    expected = sha256("VES_RECEIPT_V1", tenant_id, store_id, event_id, u64(number), signing_hash(event))
    if expected != unhex(receipt["receiptHash"], 32):
        raise VerificationError(f"the receipt hash is not that of this event at sequence number {number}")
    if receipt["signatureAlg"] != "ed25519" or (receipt.get("receiptSignatureScheme") or 0) not in (0, 1):
        raise VerificationError("the receipt is not signed with Ed25519")
    if not is_signed(sequencer_key, expected, unhex(receipt["sequencerSignature"], 64)):
        raise VerificationError("the sequencer's signature over the receipt is wrong")
    _verify_attestation(receipt, expected, sequencer_key)


def _verify_attestation(receipt: Mapping[str, Any], receipt_hash: bytes, sequencer_key: bytes) -> None:
    """The second signature, which also covers time, sequencer and key version."""
    attestation = receipt["attestation"]
    path = [unhex(sibling, 32) for sibling in attestation.get("path", [])]
    if attestation["version"] != (3 if path else 2) or len(path) > ATTESTATION_PATH_MAX:
        raise VerificationError(f"an attestation of version {attestation['version']} has no path of {len(path)} hashes")
    node = sha256(
        "BOWLINE_RECEIPT_V2",
        receipt_hash,
        sized(receipt["sequencedAt"]),
        uuid_bytes(receipt["sequencerId"]),
        u32(receipt["sequencerKeyVersion"]),
    )
    if node != unhex(attestation["hash"], 32):
        raise VerificationError("the attestation is of another time, sequencer or key")
    for sibling in path:
        node = sha256("BOWLINE_RECEIPT_NODE_V3", min(node, sibling), max(node, sibling))
    if not is_signed(sequencer_key, node, unhex(attestation["signature"], 64)):
        raise VerificationError("the sequencer's attestation of the time is wrong")


def leaf_hash(event: Mapping[str, Any], sequence_number: int) -> bytes:
    """The leaf of an event in a commitment's tree; it binds the number and the agent's signature."""
    stream = uuid_bytes(event["tenant_id"]) + uuid_bytes(event["store_id"])
    signature = unhex(event["agent_signature"], 64)
    return sha256("VES_LEAF_V1", stream, u64(sequence_number), signing_hash(event), signature)


def verify_proof(proof: Mapping[str, Any], event: Mapping[str, Any], merkle_root: str) -> None:
    """Checks that this event, at the proof's number, is under this root.

    Take the root from where you trust it: a commitment that you kept, an export, or an anchor on a chain. The root in the proof
    itself proves nothing.
    """
    check_event_format(event)
    number, index = proof["sequence_number"], proof["leaf_index"]
    path = [unhex(sibling, 32) for sibling in proof["proof_path"]]
    if len(path) > PROOF_PATH_MAX or index < 0 or index >> len(path):
        raise VerificationError(f"leaf {index} does not exist in a tree of depth {len(path)}")
    if index != number - proof["sequence_start"]:
        raise VerificationError("the leaf's index is not that of the event's number")
    node = leaf_hash(event, number)
    if node != unhex(proof["leaf_hash"], 32):
        raise VerificationError("the leaf is not that of this event")
    for level, sibling in enumerate(path):
        node = _node(sibling, node) if index >> level & 1 else _node(node, sibling)
    if node != unhex(merkle_root, 32):
        raise VerificationError("the proof leads to another root")


def merkle_root(leaves: Sequence[bytes]) -> bytes:
    """The root over leaves, which are padded to a power of two; zero for none."""
    if not leaves:
        return ZERO
    nodes, pad = list(leaves), _PAD_LEAF
    while len(nodes) > 1:
        if len(nodes) % 2:
            nodes.append(pad)
        nodes = [_node(nodes[at], nodes[at + 1]) for at in range(0, len(nodes), 2)]
        pad = _node(pad, pad)
    return nodes[0]


def verify_commitment(commitment: Mapping[str, Any]) -> None:
    """Checks that range, shape and state root of a commitment fit together. The events are for `verify_export`."""
    check_event_format(commitment)
    start, end, count = commitment["sequence_start"], commitment["sequence_end"], commitment["leaf_count"]
    if commitment["ves_version"] != 1 or not 1 <= count <= 1 << 31 or end - start + 1 != count:
        raise VerificationError(f"the range {start} to {end} does not have {count} events")
    depth = (count - 1).bit_length()
    if (commitment["tree_depth"], commitment["padded_leaf_count"]) != (depth, 1 << depth):
        raise VerificationError(f"depth and padding are not those of {count} leaves")
    stream = sha256("VES_STREAM_V1", uuid_bytes(commitment["tenant_id"]), uuid_bytes(commitment["store_id"]))
    roots = unhex(commitment["prev_state_root"], 32) + unhex(commitment["merkle_root"], 32)
    state = sha256("VES_STATE_ROOT_V1", stream, roots, u64(start), u64(end), u32(count))
    if state != unhex(commitment["new_state_root"], 32):
        raise VerificationError("the state root is not the hash of the other fields")


def _node(left: bytes, right: bytes) -> bytes:
    return sha256("VES_NODE_V1", left, right)
