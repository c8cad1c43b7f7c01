"""A LangGraph agent with a scripted model, killed while it awaits approval and again after the refund was sent.

LangGraph runs an interrupted tool again. The tool call's ID is checkpointed before that, so it serves as the idempotency key.
"""

import os
import signal
import subprocess
import sys
import uuid
from typing import Annotated, Any

from langchain_core.language_models.fake_chat_models import GenericFakeChatModel
from langchain_core.messages import AIMessage
from langchain_core.tools import InjectedToolCallId, tool
from langgraph.checkpoint.sqlite import SqliteSaver
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import ToolNode, tools_condition
from project import WAIT_SECS_MAX, agent, request_for, reviewer


def refund(order: str, amount: int, tool_call_id: Annotated[str, InjectedToolCallId]) -> str:
    """Refunds an order."""
    call = agent.call_action("refund", {"order": order, "amount": amount}, idempotency_key=tool_call_id).wait(WAIT_SECS_MAX)
    if sys.argv[1] == "crash":
        os.kill(os.getpid(), signal.SIGKILL)
    return str(call.result)


def model(state: Any) -> dict[str, Any]:
    last = state["messages"][-1]
    request = {"name": "refund", "args": {"order": "approved", "amount": 140}, "id": str(uuid.uuid4())}
    reply = AIMessage(f"refunded: {last.content}") if last.type == "tool" else AIMessage("", tool_calls=[request])
    return {"messages": [GenericFakeChatModel(messages=iter([reply])).invoke(state["messages"])]}


def run_graph() -> None:
    graph = StateGraph(MessagesState).add_node("model", model).add_node("tools", ToolNode([tool(refund)]))
    graph.add_edge(START, "model").add_conditional_edges("model", tools_condition).add_edge("tools", "model")
    prompt = {"messages": [("user", "Refund my order.")]} if sys.argv[1] == "start" else None
    with SqliteSaver.from_conn_string("checkpoints.db") as saver:
        state = graph.compile(saver).invoke(prompt, {"configurable": {"thread_id": "1"}}, durability="sync")
    assert state["messages"][-1].content == "refunded: seen", state


def supervise() -> None:
    command = [sys.executable, __file__]
    with subprocess.Popen([*command, "start"]) as first:
        try:
            request = request_for("approved")
        finally:
            first.kill()
    reviewer.approve(request)
    assert subprocess.run([*command, "crash"], timeout=WAIT_SECS_MAX).returncode == -signal.SIGKILL
    subprocess.run([*command, "finish"], check=True, timeout=WAIT_SECS_MAX)
    assert not list(reviewer.approval_inbox())


if sys.argv[1:]:
    run_graph()
else:
    supervise()
