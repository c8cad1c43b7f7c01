"""Calls the refund action with the official MCP SDK for Python. Repeating a tool call polls it."""

import asyncio
from typing import Any

import httpx2
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from project import AGENT_KEY, URL, Deadline, request_for, reviewer


async def refund(client: Any, order: str) -> Any:
    deadline = Deadline(f"the refund of {order}")
    while True:
        result = await client.call_tool("refund", {"order": order, "amount": 140, "idempotency_key": order})
        # A node that cannot accept the call in time responds without one, and asks for the same request again.
        has_call = "bowline/call-id" in (result.meta or {})
        if has_call and (result.structured_content or {}).get("state") not in ("awaiting_approval", "waiting", "running"):
            return result
        await asyncio.sleep(deadline.next_delay())


def decide() -> None:
    reviewer.approve(request_for("approved"))
    reviewer.reject(request_for("rejected"), "no receipt")


async def main() -> None:
    async with (
        httpx2.AsyncClient(headers={"Authorization": f"Bearer {AGENT_KEY}"}, timeout=60, trust_env=False) as http,
        Client(streamable_http_client(f"{URL}/api/v1/mcp", http_client=http)) as client,
    ):
        (tool,) = (await client.list_tools()).tools
        assert set(tool.input_schema["required"]) == {"order", "amount"}, tool
        approved, rejected, _ = await asyncio.gather(
            refund(client, "approved"), refund(client, "rejected"), asyncio.to_thread(decide)
        )
        assert not approved.is_error and "seen" in str(approved.content), approved
        assert rejected.is_error and "no receipt" in str(rejected.content), rejected
        repeated = (await refund(client, "approved")).structured_content
        assert repeated["replayed"] and repeated["id"] == approved.meta["bowline/call-id"], repeated


asyncio.run(main())
