"""The refund project that `action_clients.rs` has started, with a client for each of its credentials."""

import os
import time

from bowline_ves import Approval, Client

URL, AGENT_KEY, ORGANIZATION = os.environ["URL"], os.environ["AGENT_KEY"], os.environ["ORGANIZATION"]
agent, reviewer = Client(URL, AGENT_KEY), Client(URL, os.environ["REVIEWER_TOKEN"])
admin = Client(URL, os.environ["ADMIN_KEY"], organization=ORGANIZATION)


def request_for(order: str) -> Approval:
    """Waits until the order's refund is in the reviewer's inbox."""
    deadline = time.monotonic() + 120
    while not (found := [one for one in reviewer.approval_inbox() if one["data"]["order"] == order]):
        assert time.monotonic() < deadline, f"no approval request for {order}"
        time.sleep(0.05)
    (request,) = found
    return request
