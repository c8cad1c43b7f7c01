"""The servers that deployments expect to find: PostgreSQL, Redis, a webhook receiver and a recorded Casper node."""

import gzip
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from sandbox import HOST, ROOT, Site, run, tool, until


def postgres(site: Site, database: str) -> str:
    programs, data = Path(tool("PG_BINDIR")), site.volume("postgres")
    # PostgreSQL rejects root, and needs a user that the machine knows.
    nobody = ["unshare", "--map-user=nobody"]
    run(*nobody, programs / "initdb", "--no-sync", "--username=postgres", "--encoding=UTF8", data)
    (data / "pg_hba.conf").write_text("host all all all trust\n")
    site.spawn("postgres", [*nobody, programs / "postgres", "-D", data, "-h", "*", "-k", ""])
    until("PostgreSQL", lambda: run(programs / "createdb", "--echo", "-h", HOST, "-U", "postgres", database))
    return f"postgres://postgres@postgres/{database}"


def redis(site: Site) -> None:
    site.spawn("redis", [tool("REDIS"), "--protected-mode", "no", "--save", ""], cwd=site.folder)


class Handler(BaseHTTPRequestHandler):
    """Accepts every webhook, and serves a Casper node's status and event stream."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(b"{}")

    def do_GET(self) -> None:
        if self.path == "/status":
            self.respond(json.dumps({"build_version": "2.0.3", "chainspec_name": "casper-net-1"}).encode())
        else:
            self.respond(gzip.decompress((ROOT / "samples/casper-events.sse.gz").read_bytes()))
            # The stream stays open until the sidecar leaves.
            self.rfile.read()

    def respond(self, body: bytes) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(body)


def serve(*ports: int) -> None:
    for port in ports:
        threading.Thread(target=ThreadingHTTPServer((HOST, port), Handler).serve_forever, daemon=True).start()
