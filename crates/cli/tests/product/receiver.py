"""A receiver of webhooks and tool calls. It runs in the test's process, so its log outlives every node."""

import contextlib
import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl

from deployment import WAIT_SECS

#: As a status: act on the request, then close the connection without a response.
LOST = 0


@dataclass
class Request:
    key: str
    body: object
    status: int
    #: The method, the target and the body as they arrived.
    wire: tuple[str, str, str]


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
        text = self.rfile.read(int(self.headers.get("Content-Length", "0"))).decode()
        is_form = self.headers["Content-Type"] == "application/x-www-form-urlencoded"
        body = dict(parse_qsl(text)) if is_form else json.loads(text or "null")
        with receiver.lock:
            status = receiver.script.pop(0) if receiver.script else receiver.status
            key = self.headers["Idempotency-Key"] or self.headers["webhook-id"]
            receiver.requests.append(Request(key, body, status, (self.command, self.path, text)))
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

    do_DELETE = do_POST

    def log_message(self, *_):
        pass
