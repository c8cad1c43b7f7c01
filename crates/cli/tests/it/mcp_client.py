"""Calls a node's MCP server with the official SDK. Arguments: URL, a write key, a read key, another organization's key."""

import asyncio
import sys
from contextlib import asynccontextmanager

import httpx2
from mcp import Client, MCPError
from mcp.client.streamable_http import streamable_http_client

URL, WRITER, READER, OUTSIDER = sys.argv[1:]


@asynccontextmanager
async def connect(key, mode):
    async with (
        httpx2.AsyncClient(headers={"Authorization": f"Bearer {key}"}, timeout=60, trust_env=False) as http,
        Client(streamable_http_client(URL, http_client=http), mode=mode) as client,
    ):
        yield client


async def error_of(client, name):
    try:
        await client.call_tool(name, {})
    except MCPError as error:
        return str(error)
    raise AssertionError(f"{name} was called")


async def check(mode):
    async with connect(WRITER, mode) as client:
        tools = (await client.list_tools()).tools
        assert [(tool.name, tool.input_schema["required"]) for tool in tools] == [("crasher", ["how"])], tools
        arguments = {"how": "fine", "price": 19.99, "city": "Zürich"}
        result = await client.call_tool("crasher", arguments)
        assert not result.is_error, result
        assert result.structured_content == arguments, result
        assert (await client.call_tool("crasher", {"how": "error"})).is_error
        assert "unknown tool" in await error_of(client, "private")
    async with connect(READER, mode) as client:
        assert len((await client.list_tools()).tools) == 1
        assert "write permission" in await error_of(client, "crasher")
    async with connect(OUTSIDER, mode) as client:
        assert (await client.list_tools()).tools == []
        assert "unknown tool" in await error_of(client, "crasher")


asyncio.run(check("auto"))
asyncio.run(check("legacy"))
