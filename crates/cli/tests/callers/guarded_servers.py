"""Uses the guarded filesystem and git servers through the OpenAI Agents SDK and the official MCP SDK for Python.

The model is scripted. Like a real one, it gives no idempotency key, and repeats a call that has not finished.
"""

import asyncio
import json
import os
import time
from typing import Any

import httpx2
from agents import Agent, Runner, set_tracing_disabled
from agents.mcp import MCPServerStreamableHttp
from agents.testing import ModelCall, ModelStep, ScriptedModel, assistant_message, function_call
from mcp import Client
from mcp.client.streamable_http import streamable_http_client
from project import AGENT_KEY, URL, Deadline, reviewer

ENDPOINT = f"{URL}/api/v1/mcp"
HEADERS = {"Authorization": f"Bearer {AGENT_KEY}"}
REPOSITORY = os.path.abspath("repository")
OPEN = ("awaiting_approval", "waiting", "running")
TURNS_MAX = 40


def approve(request_id: str) -> None:
    deadline = Deadline(f"the approval request {request_id}")
    while not (found := [one for one in reviewer.approval_inbox() if one["id"] == request_id]):
        time.sleep(deadline.next_delay())
    reviewer.approve(found[0])


def last_call(turn: ModelCall) -> Any:
    """The call as the model reads it, which is only the first block of the tool's output."""
    output = turn.input[-1]["output"]
    return json.loads(output if isinstance(output, str) else output[0]["text"])


async def edit_with_a_model() -> None:
    edit = {"path": "plan.txt", "edits": [{"oldText": "Friday", "newText": "Friday or Monday"}]}
    seen: list[Any] = []

    def respond(turn: ModelCall) -> Any:
        names = {tool.name for tool in turn.tools}
        assert {"files_edit_file", "git_commit"} <= names and "files_move_file" not in names, names
        if len(turn.input) > 1:
            seen.append(call := last_call(turn))
            if call["state"] not in OPEN:
                return [assistant_message(call["state"])]
            assert call["advice"], call
            if len(seen) == 2:
                approve(call["approval_id"])
            time.sleep(0.2)
        return [function_call("files_edit_file", edit, call_id=f"call-{len(seen)}")]

    model = ScriptedModel([ModelStep.respond(respond)] * TURNS_MAX)
    # The SDK's own timeout of five seconds applies.
    async with MCPServerStreamableHttp({"url": ENDPOINT, "headers": HEADERS}) as server:
        agent = Agent(name="support", model=model, mcp_servers=[server])
        result = await Runner.run(agent, "Postpone the release.", max_turns=TURNS_MAX)
    assert result.final_output == "succeeded", seen
    assert len(seen) > 2 and len({call["id"] for call in seen}) == 1, seen


async def finish(client: Any, tool: str, **arguments: Any) -> Any:
    deadline = Deadline(tool)
    arguments.update(repo_path=REPOSITORY, idempotency_key=tool)
    await client.call_tool(tool, arguments)
    # A repeated key returns the whole call, where a plain success would be only the server's result.
    call = (await client.call_tool(tool, arguments)).structured_content
    if call["state"] == "awaiting_approval":
        approve(call["approval_id"])
    while call["state"] in OPEN:
        await asyncio.sleep(deadline.next_delay())
        call = (await client.call_tool(tool, arguments)).structured_content
    assert call["state"] == "succeeded", call
    return call


async def commit_with_the_sdk() -> None:
    async with (
        httpx2.AsyncClient(headers=HEADERS, timeout=60, trust_env=False) as http,
        Client(streamable_http_client(ENDPOINT, http_client=http)) as client,
    ):
        assert "plan.txt" in json.dumps((await finish(client, "git_status"))["result"])
        assert (await finish(client, "git_add", files=["plan.txt"]))["approval_id"] is None
        assert (await finish(client, "git_commit", message="Postpone the release"))["approval_id"]


set_tracing_disabled(True)
asyncio.run(edit_with_a_model())
asyncio.run(commit_with_the_sdk())
