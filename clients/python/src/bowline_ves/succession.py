"""Follows the rotations of a sequencer's key. Trust only moves forward, because a predecessor may have leaked."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from .signing import VerificationError, is_signed, sha256, unhex

_SUCCESSIONS_MAX = 256
_MEMBERS = frozenset(("previous_key", "next_key", "previous_signature", "next_signature"))


def follow_successions(pinned: Iterable[bytes], successions: Sequence[Mapping[str, str]]) -> set[bytes]:
    """Returns the pinned keys and all their successors. The list may come from an untrusted source."""
    if len(successions) > _SUCCESSIONS_MAX:
        raise VerificationError(f"more than {_SUCCESSIONS_MAX} key successions")
    successors: dict[bytes, bytes] = {}
    for position, succession in enumerate(successions, 1):
        if set(succession) != _MEMBERS:
            raise VerificationError(f"key succession {position} is malformed")
        previous, successor = unhex(succession["previous_key"], 32), unhex(succession["next_key"], 32)
        message = sha256("BOWLINE_KEY_SUCCESSION_V1", previous, successor)
        for key, name in ((previous, "previous_signature"), (successor, "next_signature")):
            if not is_signed(key, message, unhex(succession[name], 64)):
                raise VerificationError(f"key succession {position} has an invalid signature")
        if previous in successors:
            raise VerificationError(f"key succession {position} replaces a key that already has a successor")
        successors[previous] = successor
    trusted = {bytes(key) for key in pinned}
    for key in list(trusted):
        while key in successors:
            key = successors.pop(key)
            trusted.add(key)
    return trusted
