"""The signed event that accounts for an erased payload. It is valid only under a trusted sequencer key."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from .signing import VerificationError, _check_version, is_signed, signing_hash, unhex, uuid_bytes, verify_event

_KIND = (b"bowline.erasures", "bowline.payload_erased", 0)
_MEMBERS = frozenset({
    "ves_version", "event_id", "tenant_id", "store_id", "source_agent_id", "agent_key_id", "entity_type", "entity_id",
    "event_type", "created_at", "payload_kind", "payload", "payload_plain_hash", "payload_cipher_hash",
    "agent_signature",
})


@dataclass(frozen=True)
class Erasure:
    """A verified erasure. `event_id` and `sequence_number` are those of the erased event."""

    event_id: str
    sequence_number: int
    erasure_event_id: str
    erased_at: str
    reason: str
    requested_by: str


def verify_erasure(
    event: Mapping[str, Any], sequencer_keys: Iterable[bytes], agent_key: bytes | None = None
) -> Erasure:
    """Checks that a sequenced event's `erasure` member accounts for its missing payload.

    With `agent_key` it also checks the event's own signature, in place of `verify_event`, which rejects erased events.
    """
    _check_version(event)
    record = event.get("erasure")
    if not isinstance(record, Mapping) or not set(record) <= _MEMBERS:
        raise VerificationError("the erasure is missing or has an unexpected member")
    if (uuid_bytes(record["source_agent_id"]), record["event_type"], record["payload_kind"]) != _KIND:
        raise VerificationError("the erasure is another kind of event")
    message, signature = signing_hash(record), unhex(record["agent_signature"], 64)
    signer = next((key for key in sequencer_keys if is_signed(key, message, signature)), None)
    if signer is None:
        raise VerificationError("the erasure was not signed with a trusted sequencer key")
    verify_event(record, signer)
    statement, signed = record["payload"], signing_hash(event)
    named = {**record, "event_id": statement["event_id"]}
    if (
        any(uuid_bytes(named[name]) != uuid_bytes(event[name]) for name in ("tenant_id", "store_id", "event_id"))
        or statement["sequence_number"] != event["sequence_number"]
        or unhex(statement["signing_hash"], 32) != signed
    ):
        raise VerificationError("the erasure belongs to another event")
    if event.get("payload_removed") is not True or (event["payload"], event.get("payload_encrypted")) != (None, None):
        raise VerificationError("the event has an erasure but still has its payload")
    if agent_key is not None and not is_signed(agent_key, signed, unhex(event["agent_signature"], 64)):
        raise VerificationError("agent_signature is not that key's signature over this event")
    return Erasure(
        event_id=statement["event_id"],
        sequence_number=statement["sequence_number"],
        erasure_event_id=record["event_id"],
        erased_at=record["created_at"],
        reason=statement["reason"],
        requested_by=statement["requested_by"],
    )
