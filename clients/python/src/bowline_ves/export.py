"""The offline verifier of an export: every hash, signature, receipt, number and commitment, and the file as a whole.

It reads line by line, and holds 32 bytes for each event that no commitment has covered yet. Without pinned keys the
file vouches for itself: then it is shown to be whole and consistent, and not who made it.
"""

from __future__ import annotations

import codecs
import hashlib
import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .canonical import parse_stored
from .erasure import Erasure, verify_erasure
from .proofs import leaf_hash, merkle_root, verify_commitment, verify_receipt
from .signing import (
    PUBLIC_TENANT,
    Stream,
    VerificationError,
    ZERO,
    check_event_format,
    check_format,
    check_receipt_format,
    is_signed,
    sha256,
    u64,
    unhex,
    uuid_bytes,
    verify_event,
)
from .succession import follow_successions

_EVENT_MEMBERS = frozenset(
    "ves_version event_id tenant_id store_id source_agent_id agent_key_id entity_type entity_id event_type created_at "
    "payload_kind payload payload_encrypted payload_plain_hash payload_cipher_hash agent_signature "
    "agent_signature_scheme sequence_number sequenced_at command_id base_version payload_removed".split()
)
_RECEIPT_MEMBERS = frozenset(
    "sequencerId eventId sequenceNumber sequencedAt receiptHash signatureAlg sequencerSignature sequencerKeyVersion "
    "receiptSignatureScheme tenantId storeId attestation".split()
)
_COMMITMENT_MEMBERS = frozenset(
    "batch_id tenant_id store_id ves_version tree_depth leaf_count padded_leaf_count merkle_root prev_state_root "
    "new_state_root sequence_start sequence_end committed_at corrects".split()
)
_HEADER_MEMBERS = frozenset(
    "bowline_export tenant_id store_id sequence_start sequence_end event_count exported_at sequencer_keys".split()
)


class ExportError(VerificationError):
    """The first fault of an export."""

    def __init__(self, problem: str, line: int, sequence_number: int | None = None) -> None:
        at = f"event {sequence_number}, line {line}" if sequence_number is not None else f"line {line}"
        super().__init__(f"{at}: {problem}")
        #: Counted from 1.
        self.line = line
        #: The event that is wrong or missing, if it is one.
        self.sequence_number = sequence_number


@dataclass(frozen=True)
class ExportReport:
    """The contents of a valid export."""

    stream: Stream
    sequence_start: int
    #: One less than `sequence_start` if there are no events.
    sequence_end: int
    #: The stream's last number at that time, as the file claims.
    head_sequence: int
    #: Commitments and corrections in their order.
    commitments: list[Mapping[str, Any]]
    #: Commitments that a correction of the file replaces, by id.
    corrected: Collection[str]
    #: Whether you gave the sequencer's keys. If not, the file vouches for its own receipts.
    sequencer_keys_pinned: bool
    #: Members that no signature and no root covers, such as `event.command_id`, with their counts: the file's author
    #: chose them.
    unproven: Mapping[str, int]
    #: The verified erasures of the file's events.
    erasures: Sequence[Erasure] = ()


def verify_export(
    lines: Iterable[bytes],
    *,
    sequencer_keys: Collection[bytes] = (),
    agent_keys: Mapping[tuple[str, int], bytes] | None = None,
    trust_successors: bool = True,
    unpinned: bool = False,
) -> ExportReport:
    """Verifies an export, such as an open file in binary mode. Raises `ExportError` with the first fault.

    `sequencer_keys` are the only ones that may have signed receipts; `agent_keys` are known keys by agent and key id,
    and an agent that has any may sign only with them.
    The sequencer keys' successors may have signed too, unless `trust_successors` is false, as it must be for a leaked key.
    Without `sequencer_keys`, anyone could have made the file, so it is accepted only with `unpinned`.
    """
    verifier: _Verifier | None = None
    content, number, is_recent = hashlib.sha256(), 0, False
    read = _original_lines(lines)
    for number, line in read:
        if not line.endswith(b"\n"):
            break
        try:
            warnings: list[str] = []
            value = parse_stored(line, warnings.append)
            is_recent = is_recent or ("receipt" in value and _is_unambiguous(value["event"], value["receipt"]))
            if warnings:
                if verifier is None or "receipt" not in value or is_recent:
                    raise VerificationError(warnings[0])
                verifier.unproven["event.ambiguous_payload"] += 1
            if verifier is None:
                verifier = _Verifier(value, sequencer_keys, agent_keys or {}, trust_successors)
            elif set(value) == {"end"}:
                report = verifier.close(value["end"], content.digest())
                if next(read, None) is not None:
                    raise VerificationError("the file goes on after its end line")
                if not sequencer_keys and not unpinned:
                    raise VerificationError("no trusted key covers the file; pass sequencer_keys, or unpinned=True")
                return report
            else:
                verifier.take(value, number)
        except ExportError:
            raise
        except (KeyError, TypeError, ValueError, AttributeError, OverflowError) as error:
            due = verifier.next if verifier is not None and line.startswith(b'{"event"') else None
            problem = f"{error} is missing" if isinstance(error, KeyError) else str(error)
            raise ExportError(problem, number, due) from error
        content.update(line)
    if verifier is not None:
        verifier.chain.finish(reaches_head=False)
    raise ExportError("the file is cut off", number)


def _is_unambiguous(event: Mapping[str, Any], receipt: Mapping[str, Any]) -> bool:
    """Whether signed members show that no client of the first release wrote this event or a later one of its stream."""
    return bool(receipt["attestation"].get("path")) or event["ves_version"] == 2 or event["tenant_id"] == PUBLIC_TENANT


def _original_lines(lines: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Numbers the lines and undoes what an editor changes between values. A truncated line stays unterminated."""
    for number, line in enumerate(lines, 1):
        if number == 1:
            if line.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE, b"{\0", b"\0{")):
                raise ExportError("the file was saved as UTF-16; convert it to UTF-8 and verify it again", 1)
            line = line.removeprefix(codecs.BOM_UTF8)
        value = line.rstrip(b" \t\n\f\r")
        if value:
            yield number, (value + b"\n" if line.endswith(b"\n") or _is_json(value) else value)


def _is_json(line: bytes) -> bool:
    try:
        json.loads(line)
    except (ValueError, RecursionError):
        return False
    return True


class _Verifier:
    """The state between two lines."""

    def __init__(
        self,
        header: Any,
        sequencer_keys: Collection[bytes],
        agent_keys: Mapping[tuple[str, int], bytes],
        trust_successors: bool,
    ) -> None:
        check_format("export", header["bowline_export"], 5)
        successions = header.pop("key_successions", []) if header["bowline_export"] in (3, 4, 5) else []
        if header["bowline_export"] not in (1, 2, 3, 4, 5) or set(header) != _HEADER_MEMBERS:
            raise VerificationError("not the header of an export of version 1 to 5")
        self.stream = Stream(header["tenant_id"], header["store_id"])
        self.start, self.end = header["sequence_start"], header["sequence_end"]
        if self.start < 1 or self.end - self.start + 1 != header["event_count"] or header["event_count"] < 0:
            raise VerificationError("the number of events does not fit the range")
        self.sequencers: dict[tuple[str, int], bytes] = {}
        self.is_pinned = bool(sequencer_keys)
        followed = follow_successions(sequencer_keys, successions)
        trusted = followed if trust_successors else sequencer_keys
        for record in header["sequencer_keys"]:
            key = unhex(record["public_key"], 32)
            if self.is_pinned and key not in trusted:
                if successions:
                    continue  # After a rotation, an untrusted key is an error only where it signed.
                raise VerificationError(f"sequencer key version {record['key_version']} is not one of the given keys")
            self.sequencers[record["sequencer_id"], record["key_version"]] = key
        self.pinned_agents = agent_keys
        self.agents: dict[tuple[str, int], bytes] = {}
        self.unused_agents: set[tuple[str, int]] = set()
        self.next = self.start
        self.leaves: list[bytes] = []
        self.chain = _Chain()
        self.version = header["bowline_export"]
        self.erasures: list[Erasure] = []
        #: The erasure line that the next event must match.
        self.pending_erasure: Mapping[str, Any] | None = None
        self.unproven = Counter(["header.exported_at", "end.head_sequence"])

    def take(self, value: Any, line: int) -> None:
        members = set(value)
        if members == {"agent_key"}:
            self._agent_key(value["agent_key"])
        elif members == {"event", "receipt"}:
            self._event(value["event"], value["receipt"], line)
        elif members == {"commitment"}:
            self._commitment(value["commitment"], line)
        elif members == {"erasure"}:
            self._erasure(value)
        elif members in ({"checkpoint"}, {"inclusion"}) and self.version >= 4:
            # Only `verify_files` checks these.
            self.unproven["checkpoint"] = 1
        elif members == {"erasure_proof"} and self.version >= 5 and self.next > self.end:
            self.unproven["checkpoint"] = 1
        else:
            raise VerificationError("expected one of agent_key, event with receipt, commitment, end, erasure")

    def _erasure(self, value: Any) -> None:
        if self.version < 3:
            raise VerificationError("an erasure requires format version 3")
        if self.pending_erasure is not None or self.next > self.end:
            raise VerificationError("an erasure must be followed by its event")
        self.pending_erasure = value

    def _agent_key(self, record: Any) -> None:
        name, key = (record["agent_id"], record["agent_key_id"]), unhex(record["public_key"], 32)
        if self.pinned_agents.get(name, key) != key or self.agents.get(name, key) != key:
            raise VerificationError(f"key {name[1]} of agent {name[0]} is not the known one")
        # Signatures cover an ID's bytes, so another spelling of it is the same agent.
        agent = uuid_bytes(name[0])
        pins = [pin for (agent_id, _), pin in self.pinned_agents.items() if uuid_bytes(agent_id) == agent]
        if pins and key not in pins:
            raise VerificationError(f"key {name[1]} of agent {name[0]} is not pinned for that agent")
        if name not in self.agents:
            self.agents[name] = key
            self.unused_agents.add(name)

    def _event(self, event: Any, receipt: Any, line: int) -> None:
        check_event_format(event)
        check_receipt_format(receipt)
        found, due = event["sequence_number"], self.next
        if found > due <= self.end:
            raise ExportError(f"is missing; {found} stands in its place", line, due)
        if found != due or due > self.end:
            raise ExportError(f"stands where {due} is due", line, found)
        unknown = (set(event) - _EVENT_MEMBERS) | (set(receipt) - _RECEIPT_MEMBERS)
        if event.get("agent_signature_scheme") == 3:
            unknown.discard("agent_signature_bundle")
        if unknown:
            raise ExportError(f"it has a member `{min(unknown)}`, which no signature covers", line, due)
        if Stream(event["tenant_id"], event["store_id"]) != self.stream:
            raise ExportError("it is of another stream", line, due)
        name = event["source_agent_id"], event["agent_key_id"]
        agent_key = self.agents.get(name) or self.pinned_agents.get(name)
        if agent_key is None:
            raise ExportError("the file has no key of its agent before it", line, due)
        self.unused_agents.discard(name)
        if self.pending_erasure is not None:
            self.erasures.append(verify_erasure({**event, **self.pending_erasure}, self.sequencers.values(), agent_key))
            self.pending_erasure = None
            self.unproven["event.erased_payload"] += 1
        else:
            verify_event(event, agent_key)
            if "payload_removed" in event:
                self.unproven["event.payload_removed"] += 1
        verify_receipt(receipt, event, self.sequencers)
        if (receipt["sequenceNumber"], receipt["sequencedAt"]) != (found, event["sequenced_at"]):
            raise ExportError("event and receipt differ in number or time", line, due)
        controls = () if event["ves_version"] == 2 else ("command_id", "base_version")
        unproven = (*controls, "agent_signature_bundle")
        self.unproven.update(f"event.{member}" for member in unproven if member in event)
        self.leaves.append(leaf_hash(event, due))
        self.next += 1

    def _commitment(self, commitment: Any, line: int) -> None:
        check_event_format(commitment)
        if not set(commitment) <= _COMMITMENT_MEMBERS:
            raise VerificationError("the commitment has a member that the format does not have")
        if commitment["sequence_end"] >= self.next <= self.end:
            raise ExportError("is missing; a commitment over it follows", line, self.next)
        if Stream(commitment["tenant_id"], commitment["store_id"]) != self.stream:
            raise VerificationError("the commitment is of another stream")
        self.unproven.update(["commitment.batch_id", "commitment.committed_at"])
        if commitment.get("corrects") is not None:
            self.chain.correct(commitment, line, self.start, self.next, all_read=self.next > self.end)
        else:
            self.chain.extend(commitment, line, self.leaves, self.next)
            self.leaves = []

    def close(self, end: Any, content_hash: bytes) -> ExportReport:
        if self.next <= self.end:
            raise VerificationError(f"event {self.next} is missing; the end line follows")
        if end["event_count"] != self.next - self.start or end["head_sequence"] < self.end:
            raise VerificationError("the end line does not fit the events")
        if self.unused_agents:
            raise VerificationError("an agent's key signed no event of the file")
        self.chain.finish(reaches_head=end["head_sequence"] == self.end)
        if unhex(end["content_hash"], 32) != content_hash:
            raise VerificationError("every part is right, but the bytes are not the written ones")
        if self.version >= 4:
            message = sha256("BOWLINE_EXPORT_V1", content_hash, u64(end["head_sequence"]))
            if not any(is_signed(key, message, unhex(end["signature"], 64)) for key in self.sequencers.values()):
                raise VerificationError("no trusted sequencer key signed this content")
            for member in ("header.exported_at", "end.head_sequence", "commitment.batch_id", "commitment.committed_at"):
                del self.unproven[member]
        return ExportReport(
            stream=self.stream,
            sequence_start=self.start,
            sequence_end=self.end,
            head_sequence=end["head_sequence"],
            commitments=self.chain.all,
            corrected=[id for id, one in self.chain.by_id.items() if one.corrected],
            sequencer_keys_pinned=self.is_pinned,
            unproven=dict(self.unproven),
            erasures=self.erasures,
        )


@dataclass
class _Read:
    """A commitment of the file."""

    commitment: Mapping[str, Any]
    line: int
    #: The root of the file's events in its range; none if the file does not hold them.
    root: bytes | None
    problem: str | None = None
    corrected: bool = False


@dataclass
class _Chain:
    """The commitments read so far. A wrong one is a fault only if no correction of the file replaces it."""

    last: _Read | None = None
    committed_end: int | None = None
    by_id: dict[str, _Read] = field(default_factory=dict)
    all: list[Mapping[str, Any]] = field(default_factory=list)
    #: The line of the first correction whose predecessor is not in the file.
    detached: int | None = None

    def extend(self, new: Mapping[str, Any], line: int, leaves: list[bytes], due: int) -> None:
        start, count = new["sequence_start"], due - new["sequence_start"]
        if self.committed_end is not None and self.committed_end + 1 != start:
            raise VerificationError(f"the commitment starts at {start} after {self.committed_end}")
        if new["sequence_end"] + 1 != due or not 0 < count <= len(leaves):
            raise VerificationError("the commitment is not over the events before it")
        self.committed_end = new["sequence_end"]
        self._link(_Read(new, line, merkle_root(leaves[-count:])))

    def correct(self, new: Mapping[str, Any], line: int, first: int, due: int, all_read: bool) -> None:
        if new["sequence_end"] >= due:
            raise VerificationError("it corrects a commitment to events that have not come yet")
        wrong, root = self.by_id.get(new["corrects"]), None
        if wrong is not None:
            old = wrong.commitment
            if wrong.corrected or any(old[name] != new[name] for name in ("sequence_start", "sequence_end")):
                raise VerificationError("it corrects a commitment that has another range or another correction")
            wrong.corrected, root = True, wrong.root
        elif new["sequence_start"] >= first:
            raise VerificationError("it corrects a commitment that is not in the file")
        read = _Read(new, line, root)
        if all_read and not self._is_last_wrong() and not self._continues(new):
            # Its predecessor lies beyond the file's range, where the file does not reach the head.
            self.detached = self.detached or line
            read.problem = _problem(read)
            self._keep(read)
        else:
            self._link(read)

    def finish(self, reaches_head: bool) -> None:
        for read in self.by_id.values():
            if read.problem is not None and not read.corrected:
                raise ExportError(f"the commitment is wrong: {read.problem}", read.line)
        if reaches_head and self.detached is not None:
            raise ExportError("the correction does not continue the commitment before it", self.detached)

    def _link(self, read: _Read) -> None:
        read.problem = _problem(read)
        if read.problem is None and self.last is None:
            prev = unhex(read.commitment["prev_state_root"], 32)
            if read.commitment["sequence_start"] == 1 and prev != ZERO:
                read.problem = "the first commitment's previous state root is not zero"
        elif read.problem is None and not self._is_last_wrong() and not self._continues(read.commitment):
            read.problem = "it does not continue the chain"
        self._keep(read)
        self.last = read

    def _is_last_wrong(self) -> bool:
        """A wrong commitment's state root does not bind the next one, which was built on the right root."""
        return self.last is not None and self.last.problem is not None

    def _continues(self, new: Mapping[str, Any]) -> bool:
        return self.last is not None and self.last.commitment["new_state_root"] == new["prev_state_root"]

    def _keep(self, read: _Read) -> None:
        if read.commitment["batch_id"] in self.by_id:
            raise VerificationError("a commitment's id stands in the file twice")
        self.by_id[read.commitment["batch_id"]] = read
        self.all.append(read.commitment)


def _problem(read: _Read) -> str | None:
    try:
        verify_commitment(read.commitment)
    except VerificationError as error:
        return str(error)
    if read.root is not None and read.root != unhex(read.commitment["merkle_root"], 32):
        return f"the events have the Merkle root {read.root.hex()}"
    return None
