"""The structure of encrypted payloads as StateSet's clients write them (docs/reference/signing.md).

The cipher hash does not bind algorithm names or the CLI's copies of the wrapped keys, so they must have the one valid value.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

_SUITE = {"kdf": "HKDF-SHA256", "aead": "AES-256-GCM"}
_ML_KEM = {"recipient_kid", "wrap_alg", "mlkem_ct_b64u", "wrap_nonce_b64u", "ct_b64u"}
# By enc_version: the wrap scheme, the rest of `hpke`, and the members of a recipient.
_VERSIONS = {
    1: (1, {"mode": "base", "kem": "X25519-HKDF-SHA256"}, {"recipient_kid", "enc_b64u", "ct_b64u"}),
    2: (3, {"mode": "hybrid-base", "kem": "x25519+mlkem768", "sig": "ed25519+mldsa65"}, _ML_KEM | {"x25519_enc_b64u"}),
    3: (2, {"mode": "pqc-base", "kem": "mlkem768"}, _ML_KEM),
}
_REQUIRED = {"enc_version", "aead", "hpke", "nonce_b64u", "ciphertext_b64u", "tag_b64u", "recipients"}


def is_stateset_payload(payload: Mapping[str, Any]) -> bool:
    """Whether every member that the hash does not bind has its expected value."""
    if not payload.keys() >= _REQUIRED or payload["enc_version"] not in _VERSIONS:
        return False
    scheme, hpke, members = _VERSIONS[payload["enc_version"]]
    recipients = payload["recipients"]
    if payload["aead"] != _SUITE["aead"] or payload["hpke"] != {**hpke, **_SUITE}:
        return False
    if not recipients or any(set(recipient) != members for recipient in recipients):
        return False

    def is_copy(name: str) -> bool:
        value = payload[name]
        if name in ("recipient_wraps", "recipientWraps"):
            return len(value) == len(recipients) and all(
                wrap.items() <= _wrap(recipients[index], scheme).items() for index, wrap in enumerate(value)
            )
        return name in ("key_wrap_params", "keyWrapParams") and value == {"scheme": scheme, **_SUITE}

    return all(is_copy(name) for name in payload.keys() - _REQUIRED)


def _wrap(recipient: Mapping[str, Any], scheme: int) -> dict[str, object]:
    values = {
        ("recipient_kid", "recipientKid"): recipient["recipient_kid"],
        ("wrap_scheme", "wrapScheme"): scheme,
        ("x25519_enc_b64u", "x25519Enc"): recipient.get("x25519_enc_b64u", recipient.get("enc_b64u")),
        ("ml_kem_ciphertext_b64u", "mlKemCiphertext"): recipient.get("mlkem_ct_b64u"),
        ("wrap_nonce_b64u", "wrapNonce"): recipient.get("wrap_nonce_b64u"),
        ("wrapped_key_b64u", "wrappedKey"): recipient["ct_b64u"],
    }
    return {name: value for names, value in values.items() for name in names}
