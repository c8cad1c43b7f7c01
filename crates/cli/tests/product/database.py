"""A PostgreSQL primary with a synchronous standby, behind one address as with a failover manager."""

import os
import shutil
import socket
import subprocess
import tempfile
from pathlib import Path

from network import Network, reserve_port


class Database:
    def __init__(self, network: Network) -> None:
        self.programs = Path(os.environ["BOWLINE_TEST_PG_BINDIR"])
        #: PostgreSQL does not run as root.
        self.user = os.environ.get("BOWLINE_TEST_PG_USER") or None
        self.folder = Path(tempfile.mkdtemp(prefix="bowline-postgres-"))
        self.primary, self.standby = reserve_port(), reserve_port()
        self.url = f"postgres://bowline@{network.route(lambda: [self.primary.getsockname()])}/postgres"

    def start(self) -> None:
        if self.user:
            shutil.chown(self.folder, self.user)
        self.run("initdb", self.primary, "-A", "trust", "-U", "bowline", "--no-sync", "-E", "UTF8", "--locale=C")
        self.launch(self.primary)
        self.add_standby()

    def stop(self) -> None:
        for server in (self.primary, self.standby):
            if (self.data(server) / "postmaster.pid").exists():
                self.kill(server)
        shutil.rmtree(self.folder)

    def promote(self) -> None:
        """Kills the primary. Returns when its successor accepts writes, for which it needs a standby of its own."""
        self.kill(self.primary)
        shutil.rmtree(self.data(self.primary))
        self.primary, self.standby = self.standby, self.primary
        self.run("pg_ctl", self.primary, "promote", "-w")
        self.add_standby()

    def add_standby(self) -> None:
        source = f"postgres://bowline@127.0.0.1:{self.primary.getsockname()[1]}"
        self.run("pg_basebackup", self.standby, "-d", source, "--write-recovery-conf", "--no-sync", "--checkpoint=fast")
        self.launch(self.standby)

    def launch(self, server: socket.socket) -> None:
        # Only processes are killed, so nothing needs to wait for the disk.
        settings = f"-h 127.0.0.1 -p {server.getsockname()[1]} -k {self.folder} -c fsync=off -c max_connections=200"
        settings += " -c synchronous_standby_names=walreceiver"
        self.run("pg_ctl", server, "start", "-w", "-o", settings, "-l", f"{self.data(server)}.log")

    def kill(self, server: socket.socket) -> None:
        self.run("pg_ctl", server, "stop", "-m", "immediate")

    def data(self, server: socket.socket) -> Path:
        return self.folder / str(server.getsockname()[1])

    def run(self, program: str, server: socket.socket, *arguments: str) -> None:
        command = [str(self.programs / program), "-D", str(self.data(server)), *arguments]
        subprocess.run(command, user=self.user, cwd=self.folder, env={}, stdout=subprocess.DEVNULL, check=True)
