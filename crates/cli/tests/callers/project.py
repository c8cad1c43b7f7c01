"""The refund project that `action_clients.rs` has started, with a client for each of its credentials."""

import os
import time

from bowline_ves import Approval, Client

WAIT_SECS_MAX = 90
URL, AGENT_KEY, ORGANIZATION = os.environ["URL"], os.environ["AGENT_KEY"], os.environ["ORGANIZATION"]
agent, reviewer = Client(URL, AGENT_KEY), Client(URL, os.environ["REVIEWER_TOKEN"])
admin = Client(URL, os.environ["ADMIN_KEY"], organization=ORGANIZATION)


class Deadline:
    """Ends a polling loop with an error that names what it waited for."""

    def __init__(self, subject: str) -> None:
        self._subject, self._end = subject, time.monotonic() + WAIT_SECS_MAX

    def next_delay(self) -> float:
        """The seconds until the next poll."""
        assert time.monotonic() < self._end, f"timed out waiting for {self._subject}"
        return 0.05


def request_for(order: str) -> Approval:
    """Waits until the order's refund is in the reviewer's inbox."""
    deadline = Deadline(f"the approval request for {order}")
    while not (found := [one for one in reviewer.approval_inbox() if one["data"]["order"] == order]):
        time.sleep(deadline.next_delay())
    (request,) = found
    return request
