"""A receiver of webhooks and tool calls. It runs in the test's process, so its log outlives every node."""

import contextlib
import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from deployment import WAIT_SECS

#: As a status: act on the request, then close the connection without a response.
LOST = 0


@dataclass
class Request:
    key: str
    body: object
    status: int


class Receiver:
    def __init__(self, site, *, deduplicates):
        self.site, self.deduplicates, self.requests = site, deduplicates, []
        #: The next responses' statuses, and the status after those.
        self.script, self.status = [], 200
        #: While it is cleared, requests are logged but get no response.
        self.gate = threading.Event()
        self.gate.set()
        self.lock = threading.Lock()
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        server.socket.listen(128)
        server.receiver, self.url = self, f"http://127.0.0.1:{server.server_port}/"
        threading.Thread(target=server.serve_forever, daemon=True).start()

    def effects(self):
        """The bodies on which it acted, in order."""
        effects = {}
        for index, request in enumerate(list(self.requests)):
            if request.status in (200, LOST):
                effects.setdefault((self.deduplicates and request.key) or index, request.body)
        return list(effects.values())


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        receiver = self.server.receiver
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with receiver.lock:
            status = receiver.script.pop(0) if receiver.script else receiver.status
            receiver.requests.append(Request(self.headers["Idempotency-Key"] or self.headers["webhook-id"], body, status))
            receiver.site.log(f"{receiver.url} received {receiver.requests[-1]}")
        receiver.gate.wait(WAIT_SECS)
        if status != LOST:
            # The sender may have been killed meanwhile.
            with contextlib.suppress(ConnectionError):
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Retry-After", "1")
                self.end_headers()
                self.wfile.write(b"{}")

    def log_message(self, *_):
        pass
