"""A mock payment provider at PAY_URL. It requires PAY_KEY, and deduplicates by Idempotency-Key until it is restarted."""

import hmac
import json
import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import urlsplit

AUTHORIZATION = f"Bearer {os.environ['PAY_KEY']}".encode()
REFUNDS: dict[str, dict[str, object]] = {}


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", "0")))
        if not hmac.compare_digest(self.headers.get("Authorization", "").encode(), AUTHORIZATION):
            self.send_error(401)
            return
        key = self.headers["Idempotency-Key"]
        if key not in REFUNDS:
            refund = json.loads(body)
            REFUNDS[key] = {"refund": len(REFUNDS) + 1, **refund}
            print(f"refunded {refund['amount']} for order {refund['order']}", flush=True)
        response = json.dumps(REFUNDS[key]).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(response)))
        self.end_headers()
        self.wfile.write(response)


HTTPServer(("127.0.0.1", urlsplit(os.environ["PAY_URL"]).port or 80), Handler).serve_forever()
