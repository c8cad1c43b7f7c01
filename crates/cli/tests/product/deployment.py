"""Real Bowline processes on loopback, and the faults that happen to them."""

import http.client
import json
import os
import signal
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from database import Database
from network import Network, reserve_port

ROOT = Path(__file__).resolve().parents[4]
ADMIN_KEY = "test-only-whole-product-admin-key"
SECRETS_KEY = "07" * 32
#: Cheapest first.
TOPOLOGIES = ("sqlite", "sqlite-cluster", "postgres-cluster")
WAIT_SECS = 90


class ViolationError(AssertionError):
    """A guarantee does not hold."""


def check(holds, problem):
    if not holds:
        raise ViolationError(problem)


def until(what, probe, secs=WAIT_SECS):
    """Returns the first true result of `probe`."""
    deadline = time.monotonic() + secs
    while not (result := probe()):
        check(time.monotonic() < deadline, f"timed out waiting for {what}")
        time.sleep(0.1)
    return result


def address(holder):
    return f"127.0.0.1:{holder.getsockname()[1]}"


def send(method: str, url: str, body: object, headers: dict[str, str] | None) -> tuple[int, Any]:
    """Returns the status and the parsed body; status 0 means no response."""
    data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    headers = {"Content-Type": "application/json", **(headers or {})}
    request = urllib.request.Request(url, data, headers, method=method)
    try:
        try:
            response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)


class Node:
    def __init__(self, site, name):
        self.site, self.name, self.process = site, name, None
        self.api, self.peer, self.rpc = reserve_port(), reserve_port(), reserve_port()
        self.url, self.data = f"http://{address(self.api)}", site.folder / name
        self.config, self.settings, self.env = site.folder / f"{name}.json", {}, dict(site.env)

    def start(self):
        self.config.write_text(json.dumps(self.settings))
        host, port = address(self.api).split(":")
        command = [self.site.binary, "serve", "--config", self.config, "--host", host, "--port", port]
        with (self.site.folder / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen([*command, "--data", self.data], env=self.env, stdout=log, stderr=log)

    def wait_until_ready(self):
        def is_ready():
            check(self.process.poll() is None, f"{self.name} has exited")
            return self.request("GET", "/ready")[0] == 200 and self.standing() in ("majority", "alone")

        until(f"{self.name} to be ready", is_ready)

    def standing(self):
        if "cluster" not in self.settings:
            return "alone"
        status, body = self.request("GET", "/api/v1/cluster", headers={"X-API-Key": ADMIN_KEY})
        return status == 200 and body["data"]["standing"]

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def request(self, method, path, body=None, headers=None, *, rpc=False):
        return send(method, (f"http://{address(self.rpc)}" if rpc else self.url) + path, body, headers)


class Deployment:
    def __init__(self, options):
        self.binary, self.folder, self.topology = options.binary, options.folder, options.topology
        self.started, self.history = time.monotonic(), (self.folder / "history.log").open("w", buffering=1)
        self.env = {"PATH": os.environ["PATH"], "BOOTSTRAP_ADMIN_API_KEY": ADMIN_KEY, "BOWLINE_API_KEY": ADMIN_KEY}
        self.env["BOWLINE_BACKUP_DESTINATION"] = str(self.folder / "backups")
        self.env["BOWLINE_PLANTED_DEFECT"] = options.defect
        self.network = Network()
        self.nodes = [Node(self, f"node-{n}") for n in range(1, 2 if self.topology == "sqlite" else 4)]
        # In a SQLite cluster, the founder holds the event log.
        self.gateways = self.nodes[:1] if self.topology == "sqlite-cluster" else self.nodes
        self.follower = Node(self, "follower") if self.topology != "sqlite-cluster" else None
        self.url, self.database = self.nodes[0].url, None
        self.bank = self.folder / "bank"
        bank = self.cli("chain", "keys", "create", "default", data=self.bank)["account"]
        chain = {"id": "stories", "block_time_ms": 100, "genesis": [{"account": bank, "balance": 10**15}]}
        for node in self.nodes:
            node.settings = {
                "agents": {"enabled": True, "tools_allow": ["127.0.0.1"]},
                "approvals": {"enabled": True, "public_url": "https://bowline.example"},
                "triggers": {"delivery": {"allow": ["127.0.0.1"], "lease_secs": 10, "retry_secs": [1] * 19}},
            }
            node.settings["chain"] = {**chain, "rpc_address": address(node.rpc)}
        if len(self.nodes) > 1:
            self.configure_cluster()
        if self.follower:
            peers = [f"http://{address(node.rpc)}" for node in self.nodes]
            following = {"id": "stories", "mode": "follower", "peers": peers, "rpc_address": address(self.follower.rpc)}
            self.follower.settings = {"chain": following}
            for node in self.nodes:
                node.settings["chain"]["peers"] = [f"http://{address(self.follower.rpc)}"]
        if self.topology == "postgres-cluster":
            self.url = f"http://{self.network.balance([node.api.getsockname() for node in self.nodes])}"
            self.database = Database(self.network)
            for node in self.nodes:
                node.env |= {"DATABASE_URL": self.database.url, "REDIS_URL": options.redis_url}
                node.env["BOWLINE_SECRETS_KEY"] = SECRETS_KEY

    def configure_cluster(self):
        caxton = self.folder / "caxton"
        caxton.symlink_to(self.binary)
        subprocess.run([caxton, "security", "init-ca", "--output", self.folder / "ca"], check=True, capture_output=True)
        seeds = [self.network.proxy(node.peer.getsockname(), node) for node in self.nodes]
        for node, seed in zip(self.nodes, seeds, strict=True):
            own = {"node": node.name, "bind_address": address(node.peer), "advertise_address": seed}
            node.settings["cluster"] = {"seeds": seeds, "ca_cert": str(self.folder / "ca/ca.crt"), **own}

    def log(self, text):
        self.history.write(f"{time.monotonic() - self.started:7.2f} {text}\n")

    def start(self):
        """Starts all nodes at once, with empty data folders."""
        if self.database:
            self.database.start()
        for node in self.nodes:
            node.start()
        self.wait_until_ready()
        if self.follower:
            call = {"jsonrpc": "2.0", "id": 1, "method": "accumen.status"}
            status = self.nodes[0].request("POST", "/rpc", call, {"X-API-Key": ADMIN_KEY})[1]["result"]
            self.follower.settings["chain"]["sequencers"] = [status["account"]]
            self.follower.start()

    def stop(self):
        for node in filter(None, [*self.nodes, self.follower]):
            node.kill()
        if self.database:
            self.database.stop()

    def request(self, method: str, path: str, body: object, headers: dict[str, str]) -> tuple[int, Any]:
        """Sends a request as a client does: through the balancer, if there is one."""
        return send(method, self.url + path, body, headers)

    def cli(self, *words, data=None, exits=(0,)):
        """Runs a command with the first node's data folder, and returns its JSON."""
        node = self.nodes[0]
        # A cluster operation is polled on the member that runs it.
        url = node.url if words[0] == "cluster" else self.url
        env = {**node.env, "BOWLINE_URL": url, "BOWLINE_DATA": str(data or node.data), "BOWLINE_OUTPUT": "json"}
        command = [self.binary, *map(str, words)]

        def attempt():
            done = subprocess.run(command, env=env, cwd=self.folder, capture_output=True, text=True, check=False)
            self.log(f"bowline {' '.join(command[1:])}: {done.returncode}")
            # A restored node is ready before its chain has rebuilt its state.
            return None if done.returncode not in exits and "re-executing blocks" in done.stdout + done.stderr else done

        done = until("the chain to re-execute its blocks", attempt)
        check(done.returncode in exits, f"{command[1:]} exited with {done.returncode}: {done.stdout}{done.stderr}")
        return json.loads(done.stdout or "null")

    def crash(self, node):
        self.log(f"kill -9 {node.name}")
        node.kill()
        node.start()
        self.wait_until_ready()

    def restart(self, node):
        self.log(f"restart {node.name}")
        node.process.terminate()
        check(node.process.wait() == 0, f"{node.name} did not shut down cleanly")
        node.start()
        self.wait_until_ready()

    def partition(self, node):
        """Cuts a member off from its peers until it notices. It keeps its database, and its work goes on."""
        self.log(f"partition {node.name}")
        with self.network.without(node):
            until(f"{node.name} to lose its quorum", lambda: node.standing() == "minority")
        self.wait_until_ready()

    def pause(self, node, secs):
        self.log(f"pause {node.name} for {secs:.1f} s")
        node.process.send_signal(signal.SIGSTOP)
        time.sleep(secs)
        node.process.send_signal(signal.SIGCONT)
        self.wait_until_ready()

    def wait_until_ready(self):
        for node in self.nodes:
            node.wait_until_ready()

    def wait_for_follower(self):
        def height(node):
            status, body = node.request("GET", "/api/v1/chain/status", headers={"X-API-Key": ADMIN_KEY})
            return body["height"] if status == 200 else 0

        if self.follower:
            head = max(map(height, self.nodes))
            until("the follower", lambda: height(self.follower) >= head)

    def back_up(self):
        return self.cli("backup", "create", "--config", self.nodes[0].config)

    def restore(self):
        """Goes back to the newest backup. The chain's follower keeps its blocks."""
        self.wait_for_follower()
        first, is_cluster = self.nodes[0], len(self.nodes) > 1
        self.cli("cluster", "stop", "--all") if is_cluster else first.kill()
        self.cli("backup", "restore", "--replace", "--config", first.config)
        self.cli("cluster", "start") if is_cluster else first.start()
        self.wait_until_ready()
        for node in self.gateways:
            until(f"the chain on {node.name}", lambda node=node: node.request("GET", "/health/read", rpc=True)[0] == 200)
