"""The asyncio client for actions, approvals, stories and appends.

Each request runs in the event loop's default executor. Waiting polls, so that a call that awaits approval holds no thread.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import AsyncIterator, Iterator, Mapping, Sequence
from typing import Any, TypeVar

from .actions import Approval, CallView, Cause, Story, StoryStatus, StorySummary
from .canonical import Json
from .client import Appended, Client
from .signing import Agent, Event

_POLL_SECS_MIN, _POLL_SECS_MAX = 0.02, 2.0
_T = TypeVar("_T")


class AsyncCall(CallView):
    """Like `Call`. Cancelling a task that waits does not cancel the call."""

    async def refresh(self) -> AsyncCall:
        await asyncio.to_thread(self._refresh)
        return self

    async def wait(self, timeout: float | None = None) -> AsyncCall:
        deadline, interval = math.inf if timeout is None else time.monotonic() + timeout, _POLL_SECS_MIN
        while (await self.refresh()).is_open and (remaining := deadline - time.monotonic()) > 0:
            await asyncio.sleep(min(interval, remaining))
            interval = min(interval * 1.5, _POLL_SECS_MAX)
        self._require_success()
        return self

    async def cancel(self, reason: str | None = None) -> AsyncCall:
        await asyncio.to_thread(self._cancel, reason)
        return self

    async def retry(self) -> AsyncCall:
        await asyncio.to_thread(self._retry)
        return self


class AsyncClient:
    """Each method behaves like that of `Client`. The attribute `sync` is a `Client` for the remaining ones."""

    def __init__(
        self,
        url: str = "http://127.0.0.1:8080",
        api_key: str | None = None,
        timeout: float = 60.0,
        *,
        organization: str | None = None,
    ) -> None:
        self.sync = Client(url, api_key, timeout, organization=organization)

    async def call_action(
        self, name: str, arguments: Mapping[str, Json], *, idempotency_key: str, caused_by: Cause | None = None
    ) -> AsyncCall:
        return AsyncCall(self.sync, await asyncio.to_thread(self.sync._start_call, name, arguments, idempotency_key, caused_by))

    async def get_call(self, call_id: str) -> AsyncCall:
        return AsyncCall(self.sync, await asyncio.to_thread(self.sync._read_call, call_id))

    async def register(self, agent: Agent, tenant_id: str) -> None:
        await asyncio.to_thread(self.sync.register, agent, tenant_id)

    async def append(self, events: Sequence[Event], *, caused_by: Cause | None = None) -> Appended:
        return await asyncio.to_thread(self.sync.append, events, caused_by=caused_by)

    async def approval(self, approval_id: str) -> Approval:
        return await asyncio.to_thread(self.sync.approval, approval_id)

    async def approve(self, approval: Approval, comment: str | None = None) -> Approval:
        return await asyncio.to_thread(self.sync.approve, approval, comment)

    async def reject(self, approval: Approval, reason: str) -> Approval:
        return await asyncio.to_thread(self.sync.reject, approval, reason)

    async def story(self, step: Cause, *, wait: float = 0) -> Story:
        return await asyncio.to_thread(self.sync.story, step, wait=wait)

    async def cancel_story(self, step: Cause, reason: str | None = None) -> dict[str, Any]:
        return await asyncio.to_thread(self.sync.cancel_story, step, reason)

    async def retry_story(self, step: Cause) -> dict[str, Any]:
        return await asyncio.to_thread(self.sync.retry_story, step)

    async def prove(self, step: Cause) -> bytes:
        return await asyncio.to_thread(self.sync.prove, step)

    def approval_inbox(self) -> AsyncIterator[Approval]:
        return _iterate(self.sync.approval_inbox())

    def stories(self, *, status: StoryStatus | None = None, event_type: str | None = None) -> AsyncIterator[StorySummary]:
        return _iterate(self.sync.stories(status=status, event_type=event_type))


async def _iterate(items: Iterator[_T]) -> AsyncIterator[_T]:
    while (item := await asyncio.to_thread(lambda: next(items, None))) is not None:
        yield item
