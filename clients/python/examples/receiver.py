"""Takes one webhook, checks its signature, shows it and ends; it waits five minutes at most.

Run it as `python3 receiver.py PORT FILE`. The file has the secret of the trigger's action, `whsec_…`.
"""

import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from bowline_ves import VerificationError, verify_webhook

PORT, SECRET = int(sys.argv[1]), Path(sys.argv[2]).read_text().strip()


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        try:
            delivery = verify_webhook(SECRET, dict(self.headers.items()), body)
        except VerificationError as error:
            self.answer(401)
            print(f"not believed: {error}", flush=True)
            return
        self.answer(204)
        # A repeated delivery has the same id: whoever stores the ids acts once.
        print(f"delivery {delivery} is signed: {body.decode()}", flush=True)

    def answer(self, status: int) -> None:
        self.send_response(status)
        self.end_headers()

    def log_message(self, *_: object) -> None:
        """Only deliveries are shown."""


with HTTPServer(("127.0.0.1", PORT), Receiver) as server:
    server.timeout = 300
    print(f"waiting at http://127.0.0.1:{PORT}/", flush=True)
    server.handle_request()
