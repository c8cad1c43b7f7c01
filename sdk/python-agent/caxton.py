"""The Python SDK for Bowline agents.

Messages, keys, timers and tool calls take effect together when a handler returns, and are discarded if it raises.
Contents and stored values are JSON. A `Decimal` is written as a string, so that it loses no digits.
"""

import json
from collections.abc import Callable
from decimal import Decimal
from typing import Any, TypeVar

# componentize-py generates these modules during the build.
from componentize_py_types import Err  # type: ignore[import-not-found]
from wit_world.imports import host  # type: ignore[import-not-found]

T = TypeVar("T")

_EXPECTS_REPLY = {"request", "query-if", "query-ref", "propose", "accept-proposal", "cfp", "subscribe"}


class NotUnderstood(Exception):
    """Raise this for a malformed message. The sender gets `not-understood`, and the message is not retried."""


class HostError(Exception):
    """The node rejected a call. `code` is not_found, invalid, too_large, limit_reached or not_allowed."""

    def __init__(self, code: str) -> None:
        super().__init__(code)
        self.code = code


class Message:
    """A received message. `fields` has all of its members."""

    def __init__(self, text: str) -> None:
        self._text = text
        self.fields: dict[str, Any] = json.loads(text)
        self.id: str = self.fields["message_id"]
        self.sender: str = self.fields["sender"]
        self.performative: str = self.fields["performative"]
        self.in_reply_to: str | None = self.fields.get("in_reply_to")
        self.content: Any = self.fields["content"]

    def decimal_content(self) -> Any:
        """The content with exact `Decimal` values instead of floats."""
        return json.loads(self._text, parse_float=Decimal)["content"]

    def answer(self, content: Any) -> None:
        """Replies with `inform` if the sender expects a reply."""
        if self.performative in _EXPECTS_REPLY:
            self.reply("inform", content)

    def reply(self, performative: str, content: Any = None, **fields: Any) -> None:
        _call(host.reply, dumps({"performative": performative, "content": content, **fields}))

    def asker(self) -> dict[str, str]:
        """The address for a later reply. Store it, then call `send("inform", content, **asker)`."""
        in_reply_to = self.fields.get("reply_with", self.id)
        return {"to": self.sender, "in_reply_to": in_reply_to, "conversation_id": self.fields["conversation_id"]}


class Agent:
    """Subclass this, and assign an instance to `agent` in app.py."""

    state: Any = None
    """A JSON value that survives upgrades, idle periods and clean restarts. Other attributes do not."""

    def start(self) -> None:
        """Runs first in each instance, before `state` is restored."""

    def handle(self, message: Message) -> None:
        raise NotImplementedError("the agent must define handle()")

    def timer(self, timer_id: int) -> None:
        """Runs when a timer is due."""

    def stop(self) -> None:
        """Runs last in each instance."""


def send(performative: str, content: Any = None, **fields: Any) -> None:
    """Sends a message. `fields` has `to` or `capability`, and any other message field."""
    _call(host.send, dumps({"performative": performative, "content": content, **fields}))


def call_tool(tool: str, arguments: Any = None) -> str:
    """Calls a tool. The result is a message from `tool:NAME` whose `in_reply_to` is the returned id."""
    return str(_call(host.tool_call, dumps({"tool": tool, "arguments": arguments})))


def set_timer(delay_ms: int) -> int:
    return int(_call(host.timer_set, delay_ms))


def cancel_timer(timer_id: int) -> None:
    _call(host.timer_cancel, timer_id)


def store(key: str, value: Any) -> None:
    _call(host.store, key, dumps(value).encode())


def load(key: str, default: Any = None) -> Any:
    value = _optional(host.load, key)
    return default if value is None else json.loads(value)


def delete(key: str) -> None:
    _optional(host.remove, key)


def keys(prefix: str = "") -> list[str]:
    return list(_call(host.keys, prefix))


def environment(name: str) -> str | None:
    """A variable of the manifest, or CAXTON_AGENT_ID, CAXTON_AGENT_NAME or CAXTON_TENANT_ID."""
    return _optional(host.environment, name)


def _decimal_as_string(value: object) -> str:
    if isinstance(value, Decimal):
        return str(value)
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


dumps = json.JSONEncoder(separators=(",", ":"), allow_nan=False, default=_decimal_as_string).encode


def _call(function: Callable[..., T], *arguments: object) -> T:
    try:
        return function(*arguments)
    except Err as error:
        raise HostError(error.value.name.lower()) from None


def _optional(function: Callable[[str], T], name: str) -> T | None:
    try:
        return _call(function, name)
    except HostError as error:
        if error.code != "not_found":
            raise
        return None
