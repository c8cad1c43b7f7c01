"""The HTTP client of a Bowline node.

Every call may be sent twice, so a call without an answer is repeated. The client follows no redirect, since the API key
would go along, and believes nothing that it can check: see `verify_receipt`, `verify_proof` and `verify_export`.
"""

from __future__ import annotations

import http.client
import json
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timezone
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from .actions import ActionMethods, Cause, id_of
from .canonical import canonical, parse_stored
from .signing import Agent, Event, Stream, VerificationError, sha256, sized, u32, unhex, uuid_bytes

VERSION = "0.6.0"
#: Events that a node with default settings takes in one request.
BATCH_EVENTS_MAX = 1_000
#: Times that one call is sent at most.
ATTEMPTS_MAX = 8
#: The first pause in seconds; each further one is twice as long.
PAUSE_FIRST, PAUSE_MAX, PAUSE_ASKED_MAX = 0.2, 5.0, 30.0
#: Seconds that the node waits for an event before it answers without one.
WAIT_SECS = 20
_BROKEN = (OSError, http.client.HTTPException)


class ApiError(Exception):
    """The node refused a call, or didn't answer."""

    def __init__(self, message: str, status: int | None = None, code: str = "", retry_after: float | None = None) -> None:
        super().__init__(f"{status} {code}: {message}" if status else message)
        #: None if there was no answer.
        self.status = status
        #: A stable code such as `EVENT_NOT_FOUND`.
        self.code = code
        #: Seconds that the node asks to wait.
        self.retry_after = retry_after
        #: What the node adds for programs, such as the invalid `field`.
        self.details: dict[str, Any] = {}

    @property
    def retryable(self) -> bool:
        """Whether the same call may succeed later."""
        return self.status is None or self.status == 429 or self.status >= 500


class Rejected(Exception):
    """The node didn't take an event; the others of its batch are not affected."""

    def __init__(self, rejection: dict[str, Any]) -> None:
        super().__init__(f"{rejection['reason']}: {rejection['message']}")
        #: A stable code, for some reasons followed by `: ` and details.
        self.reason: str = rejection["reason"]


@dataclass
class Appended:
    """The outcome of an append: each event has a receipt or a rejection."""

    #: Receipts by event id, also of events that were on the line before.
    receipts: dict[str, dict[str, Any]] = field(default_factory=dict)
    #: `{"index", "event_id", "reason", "message", "field"}` for each rejected event.
    rejections: list[dict[str, Any]] = field(default_factory=list)

    def receipt(self, event: Event) -> dict[str, Any]:
        """The event's receipt; raises `Rejected` if it has none."""
        receipt = self.receipts.get(event["event_id"])
        if receipt is not None:
            return receipt
        for rejection in self.rejections:
            if rejection["event_id"] == event["event_id"]:
                raise Rejected(rejection)
        raise ValueError("the event was not appended here")


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_: Any, **__: Any) -> None:
        return None


class Client(ActionMethods):
    """A node and an API key. It may be used by several threads."""

    def __init__(
        self,
        url: str = "http://127.0.0.1:8080",
        api_key: str | None = None,
        timeout: float = 60.0,
        *,
        organization: str | None = None,
    ) -> None:
        """A key for all organizations needs `organization` for actions, approvals and stories."""
        self._url = url.rstrip("/")
        self._headers = {"User-Agent": f"bowline-ves-python/{VERSION}"}
        if api_key:
            self._headers["Authorization"] = f"ApiKey {api_key.strip()}"
        if organization:
            self._headers["X-Organization-ID"] = organization
        self._timeout = timeout
        self._opener = _opener(self._url)

    def register(self, agent: Agent, tenant_id: str) -> None:
        """Makes an agent's public key known, with a proof that the agent holds the secret one. It needs an API key with
        the permission `admin`. Registering the same key again changes nothing."""
        proof_time = datetime.now(timezone.utc).isoformat(timespec="milliseconds")
        claim = sha256(
            "BOWLINE_POP_V2",
            sized("register"),
            uuid_bytes(tenant_id),
            uuid_bytes(agent.agent_id),
            u32(agent.key_id),
            sized(proof_time),
            agent.public_key,
        )
        body = {
            "tenantId": tenant_id,
            "agentId": agent.agent_id,
            "keyId": agent.key_id,
            "publicKey": agent.public_key.hex(),
            "proofOfPossession": agent.sign_bytes(claim).hex(),
            "proofTime": proof_time,
        }
        self._json("POST", "agents/keys", body=body)

    def append(self, events: Sequence[Event], *, caused_by: Cause | None = None) -> Appended:
        """Appends signed events of one agent and one stream, in their order. They join the story of `caused_by`.

        A request without an answer is sent again with the same events, which the node takes once. If this raises, some
        of the events may be on the line; append the same ones again to find out.
        """
        appended = Appended()
        for start in range(0, len(events), BATCH_EVENTS_MAX):
            batch = list(events[start : start + BATCH_EVENTS_MAX])
            body = {"agentId": batch[0]["source_agent_id"], "events": batch}
            if caused_by is not None:
                body["causedBy"] = id_of(caused_by)
            answer = self._json("POST", "ves/events/ingest", body=body)
            for receipt in answer.get("receipts") or []:
                appended.receipts[receipt["eventId"]] = receipt
            for rejection in answer.get("rejections") or []:
                appended.rejections.append({**rejection, "index": start + rejection["index"]})
        return appended

    def head(self, stream: Stream) -> int:
        """The number of the stream's last event; 0 if it has none."""
        return int(self._json("GET", "ves/head", _named(stream))["head_sequence"])

    def event(self, stream: Stream, event_id: str) -> Event:
        """One event, with `sequence_number`, `sequenced_at` and `receipt`."""
        return dict(self._json("GET", f"ves/events/{quote(event_id, safe='')}", _named(stream)))

    def events(self, stream: Stream, start: int = 1) -> Iterator[Event]:
        """The events from a number to the head, each with its receipt."""
        following: int | None = start
        while following is not None:
            page = self._json("GET", "ves/events", {**_named(stream), "from": following, "receipts": "true"})
            yield from page["events"]
            following = page["next"]

    def follow(self, stream: Stream, after: int = 0) -> Iterator[Event]:
        """The events behind a number, and then new ones as they come; it doesn't end by itself.

        A broken connection is resumed behind the last event, so that each event comes once. Keep the `sequence_number`
        of the last one that you processed, and give it as `after` when you begin again.
        """
        last, failures = after, 0
        while True:
            try:
                for number, event in self._feed(stream, last):
                    if number > last + 1:
                        raise VerificationError(f"the node skipped from event {last} to {number}")
                    if number == last + 1:
                        last, failures = number, 0
                        yield event
                error = ApiError("the node ended the connection")
            except ApiError as refused:
                error = refused
            except _BROKEN as broken:
                error = ApiError(f"the connection broke off: {broken}")
            failures += 1
            _pause(error, failures)

    def consume(
        self, stream: Stream, name: str, event_types: Sequence[str] = (), lease_secs: int = 60
    ) -> Iterator[Event]:
        """The events of a consumer: a cursor that the node keeps under this name, and makes if it isn't there. It doesn't end by
        itself, and waits for new events.

        Asking for the next event says that the one before is done; an event during which the loop ends comes again. Several
        processes may share a name. A batch that takes longer than its lease may go to another one, too.
        """
        path, owner = f"consumers/{quote(name, safe='')}", {"tenant_id": stream.tenant_id}
        self._json("POST", "consumers", body={"name": name, **_named(stream), "event_types": list(event_types)})
        while True:
            asked = {"wait_secs": WAIT_SECS, "lease_secs": lease_secs}
            batch = self._json("POST", f"{path}/next", owner, asked)["data"]
            done = None
            try:
                for event in batch["events"]:
                    yield event
                    done = event["sequence_number"]
            finally:
                if done is not None:
                    self._json("POST", f"{path}/ack", owner, {"token": batch["token"], "sequence_number": done})
                if done != batch["last_sequence"]:
                    self._json("POST", f"{path}/nack", owner, {"token": batch["token"]})

    def sequencer_keys(self) -> dict[tuple[str, int], bytes]:
        """The node's public keys, for `verify_receipt` and `verify_export`.

        Compare them over another channel: who can change the node's answers can change these too.
        """
        keys = self._json("GET", "sequencer/keys")["keys"]
        return {(key["sequencer_id"], key["key_version"]): unhex(key["public_key"], 32) for key in keys}

    def commit(self, stream: Stream) -> dict[str, Any] | None:
        """Commits the events that no commitment covers yet; None if there are none."""
        head = self._json("GET", "ves/head", _named(stream))
        if head["committed_sequence"] >= head["head_sequence"]:
            return None
        # With its range named, a repeated request gets the same commitment.
        end_points = {"sequence_start": head["committed_sequence"] + 1, "sequence_end": head["head_sequence"]}
        return dict(self._json("POST", "ves/commitments", body={**_named(stream), **end_points}))

    def proof(self, stream: Stream, sequence_number: int) -> dict[str, Any]:
        """The proof that an event is under the commitment that covers it, for `verify_proof`."""
        return dict(self._json("GET", f"ves/proofs/{sequence_number}", _named(stream)))

    def export(self, stream: Stream, start: int = 1, end: int | None = None) -> Iterator[bytes]:
        """The lines of an export, to be written to a file or given to `verify_export`, which notices a file that was cut off."""
        query = {**_named(stream), "from": start, **({} if end is None else {"to": end})}
        with self._open("GET", "ves/export", query) as response:
            try:
                yield from response
            except _BROKEN as broken:
                raise ApiError(f"the export broke off: {broken}") from broken

    def _feed(self, stream: Stream, last: int) -> Iterator[tuple[int, Event]]:
        """The events of one connection."""
        headers = {"Accept": "text/event-stream", **({"Last-Event-ID": str(last)} if last else {})}
        with self._send("GET", "ves/stream", _named(stream), headers=headers) as response:
            kind, identity, data = "", "", []
            for line in response:
                name, _, value = line.decode("utf-8").rstrip("\r\n").partition(":")
                value = value.removeprefix(" ")
                if name == "event":
                    kind = value
                elif name == "id":
                    identity = value
                elif name == "data":
                    data.append(value)
                elif not name and not value and data:
                    if kind == "event":
                        yield int(identity), parse_stored("\n".join(data))
                    elif kind == "error":
                        told = json.loads("\n".join(data))
                        raise ApiError(f"the node ended the connection: {told['code']} {told['message']}")
                    kind, data = "", []

    def _json(self, method: str, path: str, query: dict[str, Any] | None = None, body: Any = None) -> Any:
        return parse_stored(self._request(method, path, query, body))

    def _request(
        self, method: str, path: str, query: dict[str, Any] | None = None, body: Any = None, once: bool = False
    ) -> bytes:
        failures = 0
        while True:
            try:
                with self._send(method, path, query, body) as response:
                    return response.read()
            except ApiError as refused:
                error = refused
            except _BROKEN as broken:
                error = ApiError(f"the answer broke off: {broken}")
            if once or error.details.get("reason") == "open_calls":
                raise error
            failures += 1
            _pause(error, failures)

    def _open(self, method: str, path: str, query: dict[str, Any]) -> http.client.HTTPResponse:
        """A successful answer whose body is still to be read."""
        failures = 0
        while True:
            try:
                return self._send(method, path, query)
            except ApiError as error:
                failures += 1
                _pause(error, failures)

    def _send(
        self,
        method: str,
        path: str,
        query: dict[str, Any] | None = None,
        body: Any = None,
        headers: dict[str, str] | None = None,
    ) -> http.client.HTTPResponse:
        url = self._url + (path if path.startswith("/") else f"/api/v1/{path}") + (f"?{urlencode(query)}" if query else "")
        request = urllib.request.Request(url, method=method, headers={**self._headers, **(headers or {})})
        if body is not None:
            request.data = canonical(body)
            request.add_header("Content-Type", "application/json")
        try:
            response: http.client.HTTPResponse = self._opener.open(request, timeout=self._timeout)
            return response
        except urllib.error.HTTPError as refused:
            with refused:
                raise _refusal(refused) from None
        except _BROKEN as broken:
            raise ApiError(f"no answer from {self._url}: {broken}") from broken


def _opener(url: str) -> urllib.request.OpenerDirector:
    host = urlsplit(url).hostname or ""
    # A proxy of the environment doesn't reach this machine.
    proxies = urllib.request.ProxyHandler({} if host in ("localhost", "::1") or host.startswith("127.") else None)
    return urllib.request.build_opener(_NoRedirects, proxies)


def _named(stream: Stream) -> dict[str, Any]:
    return {"tenant_id": stream.tenant_id, "store_id": stream.store_id}


def _refusal(answer: urllib.error.HTTPError) -> ApiError:
    asked = answer.headers.get("Retry-After", "")
    retry_after = float(asked) if asked.isdecimal() else None
    try:
        text = answer.read().decode("utf-8", "replace")
    except _BROKEN:
        text = ""
    try:
        told = json.loads(text)
        inner = told["error"] if isinstance(told["error"], dict) else {"code": told["code"], "message": told["error"]}
        error = ApiError(inner["message"], answer.code, str(inner["code"]).upper(), retry_after)
        if isinstance(inner.get("details"), dict):
            error.details = inner["details"]
        return error
    except (ValueError, KeyError, TypeError):
        return ApiError(text[:200] or answer.reason, answer.code, "", retry_after)


def _pause(error: ApiError, failures: int) -> None:
    """Waits before the next attempt, or raises the error if there is none."""
    if not error.retryable or failures >= ATTEMPTS_MAX:
        raise error
    if error.retry_after is not None:
        time.sleep(min(error.retry_after, PAUSE_ASKED_MAX))
    else:
        time.sleep(min(PAUSE_FIRST * 2 ** (failures - 1), PAUSE_MAX))
