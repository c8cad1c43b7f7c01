"""Verifies bundles, approval proofs and other files offline, with the same rules as `bowline verify`.

The rules are in a WebAssembly module, which needs the extra `verify`. It is compiled at the first call.
"""

from __future__ import annotations

import functools
import io
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib import import_module, resources
from typing import Any

from .signing import NewerFormatError, VerificationError

#: A file's content: its text, its bytes, an open file, or chunks.
Content = str | bytes | Iterable[bytes]

_CHUNK_BYTES = 1 << 20


@dataclass(frozen=True)
class Report:
    """What files prove. It is true only if the verdict is `verified`."""

    #: `verified`, `unpinned`, `invalid` or `inconclusive`.
    verdict: str
    #: The `code`, `message`, `file`, `line` and `sequence_number` of the first problem.
    error: Mapping[str, Any] | None
    tenant_id: str | None
    #: The status of an approval proof's request, such as `APPROVED`. A rejected request has a valid proof too.
    status: str | None
    findings: Sequence[Mapping[str, Any]]
    keys: Sequence[Mapping[str, str]]
    warnings: Sequence[str]
    unproven: Sequence[str]
    checkpoints: Sequence[Mapping[str, Any]]
    #: For a single file, the members of `bowline verify --output json`.
    details: Mapping[str, Any] | None
    #: What each pin of the policy proved: its `kind`, `value`, whether it `matched` anything, and a `text`.
    pins: Sequence[Mapping[str, Any]] = ()

    def __bool__(self) -> bool:
        """Keeps `if verify_files(...)` from accepting an invalid file."""
        return self.verdict == "verified"


def verify_files(files: Mapping[str, Content], **policy: object) -> Report:
    """Verifies files of any kind, by name, and returns one report for all. An invalid file does not raise.

    The policy has `sequencer_keys` and `roots` (lists of bytes or hex), `tenant_id`, `strict`, `agent_keys`,
    `passkey_owners`, `proven_calls`, and the other members in the manual. An unknown member is an error.
    """
    instance = _Instance()
    instance.call("bowline_start", json.dumps(policy, default=_policy_value).encode())
    for name, content in files.items():
        instance.call("bowline_open", name.encode())
        for chunk in _chunks(content):
            if not instance.call("bowline_push", chunk):
                break
    return Report(**json.loads(instance.finish()))


def verify_bundle(bundle: Content, *, strict: bool = True, **policy: object) -> Report:
    """Verifies a story's proof bundle, or raises `VerificationError`. With `strict`, a key must be pinned."""
    return _accepted(verify_files({"bundle": bundle}, kind="bundle", strict=strict, **policy))


def verify_approval(proof: Content, *, strict: bool = True, **policy: object) -> Report:
    """Verifies an approval proof as `verify_bundle` does. The report's `status` says whether it was approved."""
    return _accepted(verify_files({"proof": proof}, kind="approval", strict=strict, **policy))


class _Instance:
    """The module's memory and functions for one verification."""

    def __init__(self) -> None:
        wasmtime, engine, module = _compile()
        self._store = wasmtime.Store(engine)
        self._exports = wasmtime.Instance(self._store, module, []).exports(self._store)

    def call(self, function: str, argument: bytes) -> bool:
        self._exports["memory"].write(self._store, argument, self._buffer(len(argument)))
        return bool(self._exports[function](self._store))

    def finish(self) -> bytes:
        length = self._exports["bowline_finish"](self._store)
        address = self._buffer(length)
        return bytes(self._exports["memory"].read(self._store, address, address + length))

    def _buffer(self, length: int) -> int:
        return int(self._exports["bowline_buffer"](self._store, length)) & 0xFFFFFFFF


@functools.cache
def _compile() -> tuple[Any, Any, Any]:
    try:
        wasmtime = import_module("wasmtime")
    except ImportError as error:
        raise ImportError("this function needs wasmtime; install bowline-ves with the extra `verify`") from error
    engine = wasmtime.Engine()
    code = (resources.files("bowline_ves") / "wasm" / "verifier.wasm").read_bytes()
    return wasmtime, engine, wasmtime.Module(engine, code)


def _chunks(content: Content) -> Iterator[bytes]:
    if isinstance(content, (str, bytes, bytearray)):
        data = content.encode() if isinstance(content, str) else content
        for start in range(0, len(data), _CHUNK_BYTES):
            yield bytes(data[start : start + _CHUNK_BYTES])
    elif isinstance(content, (io.BufferedIOBase, io.RawIOBase, io.TextIOBase)):
        while chunk := content.read(_CHUNK_BYTES):
            yield from _chunks(chunk)
    elif isinstance(content, Mapping):
        raise TypeError("pass the file's bytes, not parsed JSON")
    else:
        for chunk in content:
            yield from _chunks(chunk)


def _policy_value(value: object) -> object:
    if isinstance(value, (bytes, bytearray)):
        return value.hex()
    return list(value) if isinstance(value, Iterable) else str(value)


def _accepted(report: Report) -> Report:
    if report.error is None:
        return report
    raise (NewerFormatError if report.error["code"] == "newer_format" else VerificationError)(report.error["message"])
