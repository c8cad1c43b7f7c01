"""TCP proxies that balance connections, follow a failover, or cut one member off while it keeps running."""

import contextlib
import itertools
import socket
import threading
from collections.abc import Callable
from pathlib import Path

Address = tuple[str, int]


def reserve_port():
    """A port that no other process gets, even while its node is down. Nodes bind with SO_REUSEADDR too."""
    holder = socket.socket()
    holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    holder.bind(("127.0.0.1", 0))
    return holder


class Network:
    def __init__(self):
        #: The node whose connections stall, in both directions.
        self.isolated = None
        self.healed = threading.Event()

    @contextlib.contextmanager
    def without(self, node):
        self.healed.clear()
        self.isolated = node
        try:
            yield
        finally:
            self.isolated = None
            self.healed.set()

    def proxy(self, target, node=None):
        """Returns an address that leads to `target`, on which `node` listens."""
        return self.route(lambda: [target], node, is_peer=True)

    def balance(self, targets: list[Address]) -> str:
        """Returns the address of a round-robin balancer."""
        orders = itertools.cycle(targets[first:] + targets[:first] for first in range(len(targets)))
        return self.route(lambda: next(orders))

    def route(self, targets: Callable[[], list[Address]], node: object = None, *, is_peer: bool = False) -> str:
        """Returns an address that leads to the first target that accepts. Partitions affect only peers."""
        listener = socket.create_server(("127.0.0.1", 0))

        def accept():
            while True:
                client, _ = listener.accept()
                threading.Thread(target=self.connect, args=(client, targets(), node, is_peer), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def connect(self, client, targets, node, is_peer):
        # Either side may be killed at any time.
        with client, contextlib.suppress(OSError), connect_to_any(targets) as server:
            ports = client.getpeername()[1], client.getsockname()[1]

            def is_cut():
                isolated = is_peer and self.isolated
                return isolated and (isolated is node or has_connection(isolated.process.pid, *ports))

            back = threading.Thread(target=self.forward, args=(server, client, is_cut), daemon=True)
            back.start()
            self.forward(client, server, is_cut)
            back.join()

    def forward(self, source, sink, is_cut):
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                if is_cut():
                    self.healed.wait()
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def connect_to_any(targets: list[Address]) -> socket.socket:
    for target in targets[:-1]:
        with contextlib.suppress(ConnectionRefusedError):
            return socket.create_connection(target)
    return socket.create_connection(targets[-1])


def has_connection(pid, local_port, remote_port):
    rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
    ends = [f"0100007F:{port:04X}" for port in (local_port, remote_port)]
    sockets = {f"socket:[{row[9]}]" for row in rows if row[1:3] == ends}
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            if str(descriptor.readlink()) in sockets:
                return True
    return False
