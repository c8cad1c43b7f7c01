"""Signed events: an agent's key, the bytes that it signs, and the check of a signature (docs/reference/signing.md).

Nothing here touches a network or a disk. The secret key is in no `repr`.
"""

from __future__ import annotations

import hashlib
import secrets
from base64 import urlsafe_b64decode
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any, Union
from uuid import UUID, uuid4

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from ._stateset_payload import is_stateset_payload
from .canonical import Json, canonical

#: An event as the API has it: a JSON object.
Event = dict[str, Any]

ZERO = bytes(32)
#: Bytes of the three texts that name an event's subject.
LABEL_BYTES_MAX = {"entity_type": 128, "entity_id": 512, "event_type": 256}
#: The tenant of chains' streams, whose old events may be without their payload.
PUBLIC_TENANT = "cfb66e86-6bd9-53be-9a38-0395782ecbf3"

# The members of an encrypted payload that version 1 fixes.
_ENCRYPTION: dict[str, Any] = {
    "enc_version": 1,
    "aead": "AES-256-GCM",
    "hpke": {"mode": "base", "kem": "X25519-HKDF-SHA256", "kdf": "HKDF-SHA256", "aead": "AES-256-GCM"},
}
_FIELD_PRIME = 2**255 - 19
# The y coordinates of the points whose order is small: a signature under such a key holds for any message.
_SMALL_ORDER = {
    0,
    1,
    _FIELD_PRIME - 1,
    int.from_bytes(bytes.fromhex("26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05"), "little"),
    int.from_bytes(bytes.fromhex("c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a"), "little"),
}


class VerificationError(ValueError):
    """Something is not what it claims to be; the message says what."""


class NewerFormatError(VerificationError):
    """The document requires a newer verifier. It is unverified, which is not evidence of tampering."""


def check_format(name: str, found: object, supported: int) -> None:
    """Raises `NewerFormatError` if a version marker is newer than the supported version."""
    if isinstance(found, int) and found > supported:
        raise NewerFormatError(
            f"{name} format version {found} is newer than the supported version {supported}; upgrade the verifier"
        )


def check_event_format(event: Mapping[str, Any]) -> None:
    """Checks the version markers of an event or a commitment."""
    check_format("VES", event.get("ves_version"), 1 if "merkle_root" in event else 2)
    encrypted = event.get("payload_encrypted")
    if isinstance(encrypted, Mapping):
        check_format("encrypted payload", encrypted.get("enc_version"), 3)


def check_receipt_format(receipt: Mapping[str, Any]) -> None:
    """Checks the version marker of a receipt."""
    attestation = receipt.get("attestation")
    if isinstance(attestation, Mapping):
        check_format("attestation", attestation.get("version"), 3)


@dataclass(frozen=True)
class Stream:
    """A tenant and a store, with sequence numbers of its own."""

    tenant_id: str
    store_id: str

    def __post_init__(self) -> None:
        for name in ("tenant_id", "store_id"):
            object.__setattr__(self, name, str(UUID(getattr(self, name))))

    @classmethod
    def create(cls) -> Stream:
        """A stream of a new tenant."""
        return cls(str(uuid4()), str(uuid4()))


@dataclass(frozen=True)
class Agent:
    """An agent and its Ed25519 key. Keep `seed`: it is the secret key."""

    agent_id: str
    seed: bytes = field(repr=False)
    key_id: int = 1

    @classmethod
    def create(cls) -> Agent:
        """A new agent with a random key."""
        return cls(str(uuid4()), secrets.token_bytes(32))

    @property
    def public_key(self) -> bytes:
        return self._key().public_key().public_bytes_raw()

    def sign_bytes(self, message: bytes) -> bytes:
        return self._key().sign(message)

    def sign(
        self,
        stream: Stream,
        event_type: str,
        entity_type: str,
        entity_id: str,
        payload: Json,
        *,
        event_id: str | None = None,
        created_at: str | None = None,
        command_id: str | None = None,
        base_version: int | None = None,
        signing_version: int = 1,
    ) -> Event:
        """A signed event, ready to be appended.

        Keep the event until its receipt is there: the same event may be sent any number of times, a new one with the
        same content is another event. `command_id` and `base_version` are signed only with `signing_version=2`.
        """
        if signing_version not in (1, 2):
            raise ValueError("signing_version must be 1 or 2")
        event: Event = {
            "ves_version": signing_version,
            "event_id": str(UUID(event_id)) if event_id else str(uuid4()),
            "tenant_id": stream.tenant_id,
            "store_id": stream.store_id,
            "source_agent_id": self.agent_id,
            "agent_key_id": self.key_id,
            "entity_type": entity_type,
            "entity_id": entity_id,
            "event_type": event_type,
            "created_at": created_at or datetime.now(timezone.utc).isoformat(timespec="milliseconds"),
            "payload_kind": 0,
            "payload": payload,
            "payload_plain_hash": "0x" + sha256("VES_PAYLOAD_PLAIN_V1", canonical(payload)).hex(),
            "payload_cipher_hash": "0x" + ZERO.hex(),
        }
        for name, limit in LABEL_BYTES_MAX.items():
            if not 1 <= len(event[name].encode()) <= limit or "\0" in event[name]:
                raise ValueError(f"{name}: 1 to {limit} bytes without NUL")
        if command_id is not None:
            event["command_id"] = str(UUID(command_id))
        if base_version is not None:
            event["base_version"] = base_version
        event["agent_signature"] = "0x" + self.sign_bytes(signing_hash(event)).hex()
        return event

    def _key(self) -> Ed25519PrivateKey:
        return Ed25519PrivateKey.from_private_bytes(self.seed)


def signing_hash(event: Mapping[str, Any]) -> bytes:
    """The 32 bytes that the agent signs."""
    inner = sha256(
        "VES_EVENTSIG_V1",
        u32(event["ves_version"]),
        *_identity(event),
        u32(event["payload_kind"]),
        unhex(event["payload_plain_hash"], 32),
        unhex(event.get("payload_cipher_hash") or ZERO.hex(), 32),
    )
    if event["ves_version"] != 2:
        return inner
    command, base = event.get("command_id"), event.get("base_version")
    return sha256(
        "VES_EVENTSIG_V2",
        inner,
        b"\0" if command is None else b"\1" + uuid_bytes(command),
        b"\0" if base is None else b"\1" + u64(base),
    )


def verify_event(event: Mapping[str, Any], public_key: bytes) -> bytes:
    """Checks payload, hashes and signature of an event; returns its signing hash.

    An event of the API has to be read with `bowline_ves.parse`, so that no number and no name is lost on the way.
    Of a hybrid signature, only the Ed25519 half is checked.
    """
    _check_version(event)
    _verify_payload(event)
    signed = signing_hash(event)
    if not is_signed(public_key, signed, unhex(event["agent_signature"], 64)):
        raise VerificationError("agent_signature is not that key's signature over this event")
    return signed


def is_signed(public_key: bytes, message: bytes, signature: bytes) -> bool:
    """Whether the signature is the key's; strict, so that one signature fits one message and one key."""
    if len(signature) != 64 or not (_is_strong(public_key) and _is_strong(signature[:32])):
        return False
    try:
        Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)
    except (InvalidSignature, ValueError):
        return False
    return True


def sha256(domain: str, *parts: bytes) -> bytes:
    """The hash of a preimage: its ASCII domain, then its parts."""
    return hashlib.sha256(domain.encode("ascii") + b"".join(parts)).digest()


def u32(number: int) -> bytes:
    return number.to_bytes(4, "big")


def u64(number: int) -> bytes:
    return number.to_bytes(8, "big")


def sized(value: Union[str, bytes]) -> bytes:
    """A text or bytes behind their length."""
    content = value.encode("utf-8") if isinstance(value, str) else value
    return u32(len(content)) + content


def uuid_bytes(value: str) -> bytes:
    return UUID(value).bytes


def unhex(value: str, length: int) -> bytes:
    """Hex with or without `0x`, of exactly this many bytes."""
    content = bytes.fromhex(value.removeprefix("0x"))
    if len(content) != length:
        raise VerificationError(f"expected {length} bytes of hex, found {len(content)}")
    return content


def _is_strong(point: bytes) -> bool:
    y = int.from_bytes(point, "little") & ((1 << 255) - 1)
    return len(point) == 32 and y < _FIELD_PRIME and y not in _SMALL_ORDER


def _identity(event: Mapping[str, Any]) -> list[bytes]:
    return [
        uuid_bytes(event["tenant_id"]),
        uuid_bytes(event["store_id"]),
        uuid_bytes(event["event_id"]),
        uuid_bytes(event["source_agent_id"]),
        u32(event["agent_key_id"]),
        sized(event["entity_type"]),
        sized(event["entity_id"]),
        sized(event["event_type"]),
        sized(event["created_at"]),
    ]


def _check_version(event: Mapping[str, Any]) -> None:
    check_event_format(event)
    if event["ves_version"] not in (1, 2) or (event.get("agent_signature_scheme") or 0) not in (0, 1, 3):
        raise VerificationError("the event is of another version, or signed with another scheme than Ed25519")


def _verify_payload(event: Mapping[str, Any]) -> None:
    cipher_hash = unhex(event.get("payload_cipher_hash") or ZERO.hex(), 32)
    if event["payload_kind"] == 1:
        if event.get("payload_removed"):
            raise VerificationError("an encrypted payload may be missing only with a signed erasure")
        if _stateset_cipher_hash(event) != cipher_hash and _cipher_hash(event) != cipher_hash:
            raise VerificationError("payload_cipher_hash is not the hash of the encrypted payload")
        return
    if event["payload_kind"] != 0 or cipher_hash != ZERO or event.get("payload_encrypted") is not None:
        raise VerificationError("the payload is neither plain nor encrypted")
    if event.get("payload_removed"):
        if event["payload"] is not None or str(UUID(event["tenant_id"])) != PUBLIC_TENANT:
            raise VerificationError("only a chain's event may omit its payload without a signed erasure")
        return
    plain_hash = sha256("VES_PAYLOAD_PLAIN_V1", canonical(event["payload"]))
    if plain_hash != unhex(event["payload_plain_hash"], 32):
        raise VerificationError("payload_plain_hash is not the hash of the payload")


def _stateset_cipher_hash(event: Mapping[str, Any]) -> bytes | None:
    encrypted = event["payload_encrypted"]
    if not is_stateset_payload(encrypted):
        return None
    plain_hash = unhex(event["payload_plain_hash"], 32)
    return sha256(
        "VES_PAYLOAD_CIPHER_V1",
        _b64(encrypted["nonce_b64u"], 12),
        sha256("VES_PAYLOAD_AAD_V1", u32(event["ves_version"]), *_identity(event), plain_hash),
        _b64(encrypted["ciphertext_b64u"]),
        _b64(encrypted["tag_b64u"], 16),
        sha256("VES_RECIPIENTS_V1", canonical(encrypted["recipients"])),
    )


def _cipher_hash(event: Mapping[str, Any]) -> bytes | None:
    encrypted = event["payload_encrypted"]
    if encrypted.get("enc_version") != 1 or any("enc_b64u" not in one for one in encrypted["recipients"]):
        return None
    associated = sha256("VES_PAYLOAD_AAD_V1", *_identity(event), unhex(event["payload_plain_hash"], 32))
    recipients = [
        part
        for one in encrypted["recipients"]
        for part in (u32(one["recipient_kid"]), sized(_b64(one["enc_b64u"], 32)), sized(_b64(one["ct_b64u"], 48)))
    ]
    kids = [one["recipient_kid"] for one in encrypted["recipients"]]
    if {name: encrypted.get(name) for name in _ENCRYPTION} != _ENCRYPTION or not kids or kids != sorted(set(kids)):
        raise VerificationError("payload_encrypted is not of version 1, or its recipients do not ascend")
    return sha256(
        "VES_PAYLOAD_CIPHER_V1",
        u32(1),
        _b64(encrypted["nonce_b64u"], 12),
        associated,
        sized(_b64(encrypted["ciphertext_b64u"])),
        _b64(encrypted["tag_b64u"], 16),
        sha256("VES_RECIPIENTS_V1", *recipients),
    )


def _b64(value: str, length: int | None = None) -> bytes:
    content = urlsafe_b64decode(value.rstrip("=") + "=" * (-len(value.rstrip("=")) % 4))
    if length not in (None, len(content)):
        raise VerificationError(f"expected {length} bytes of base64url, found {len(content)}")
    return content
