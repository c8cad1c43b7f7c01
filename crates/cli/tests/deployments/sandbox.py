"""Containers without a container engine.

A container runs as user 10001 without capabilities, in a read-only root that has only the release image's programs. It can write
only to its mounts. Resource limits, system call filters and the ownership of volumes are not reproduced.
"""

import ctypes
import json
import os
import re
import shutil
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

ROOT = Path(__file__).resolve().parents[4]
#: The address of the test's own servers, from the range that RFC 2544 reserves for tests.
HOST = "198.18.0.1"
WAIT_SECS = 90
PR_SET_MDWE = 65
T = TypeVar("T")


def which(name: str) -> str:
    path = shutil.which(name)
    assert path, f"{name} is not installed"
    return path


def tool(name: str) -> str:
    return os.environ[f"BOWLINE_TEST_{name}"]


def run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, env={"PATH": os.environ["PATH"]})
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def until(what: str, probe: Callable[[], T | None]) -> T:
    """Returns the first true result of `probe`, and retries its failed assertions."""
    deadline, problem = time.monotonic() + WAIT_SECS, ""
    while time.monotonic() < deadline:
        try:
            if result := probe():
                return result
        except AssertionError as error:
            problem = str(error)
        time.sleep(0.2)
    raise TimeoutError(f"timed out waiting for {what}: {problem}")


def extract(path: str, pattern: str) -> str:
    """The first group of the last match in a file of the repository."""
    return str(re.findall(pattern, (ROOT / path).read_text(), re.MULTILINE)[-1])


def forbid_compilation() -> None:
    """What systemd does for MemoryDenyWriteExecute=yes."""
    assert ctypes.CDLL(None).prctl(PR_SET_MDWE, *map(ctypes.c_ulong, (1, 0, 0, 0))) == 0, "Linux 6.3 or later is required"


UNPRIVILEGED = [which("unshare"), "--map-user=10001", "--map-group=10001"]
PROGRAMS = json.loads(extract("xtask/src/release/image.rs", r"^const PROGRAMS.* = (.*);"))
ALIASES = extract("Dockerfile", r"for name in (.*); do ln").split()


@dataclass
class Spec:
    """What a shipped file says about one process. Mounts are by path inside the container."""

    name: str
    command: list[str]
    env: dict[str, str]
    workdir: str
    writable: dict[str, Path] = field(default_factory=dict)
    read_only: dict[str, Path] = field(default_factory=dict)
    probes: list[list[str]] = field(default_factory=list)
    #: Ports and paths that are probed from outside.
    http_probes: list[str] = field(default_factory=list)
    host_names: list[str] = field(default_factory=list)
    #: A unit shares the machine's network, and has the Debian package's paths.
    is_unit: bool = False
    may_compile: bool = True


class Site:
    """One scenario's network, files and copy of the shipped files."""

    def __init__(self, binary: Path, folder: Path) -> None:
        self.binary, self.folder, self.source, self.count = binary, folder, folder / "source", 1
        run("mount", "-t", "tmpfs", "tmpfs", folder)
        for line in ("link set lo up", "link add name hub up type bridge", f"address add {HOST}/24 dev hub"):
            run(tool("IP"), *line.split())
        run(tool("IP"), "link", "set", "hub", "address", "02:00:00:00:00:01")
        self.source.mkdir()
        shipped = ["config", "deploy", "infrastructure", "scripts", ".env.example"]
        run("cp", "-R", *(ROOT / name for name in shipped), *ROOT.glob("docker-compose*.yml"), self.source)
        self.hosts = {"localhost": "127.0.0.1"}
        self.resolve(["postgres", "redis", "casper-node"], HOST)

    def resolve(self, names: Sequence[str], address: str) -> None:
        self.hosts |= dict.fromkeys(names, address)
        (self.folder / "hosts").write_text("".join(f"{address} {name}\n" for name, address in self.hosts.items()))

    def volume(self, name: str) -> Path:
        path = self.folder / "volumes" / name
        path.mkdir(mode=0o700, parents=True, exist_ok=True)
        return path

    def spawn(self, name: str, command: Sequence[str | Path], **options: Any) -> subprocess.Popen[bytes]:
        with (self.folder / f"{name}.log").open("a") as log:
            return subprocess.Popen(command, stdout=log, stderr=log, **options)


class Container:
    """Each has a new address, as a replaced pod does."""

    def __init__(self, site: Site, spec: Spec) -> None:
        site.count += 1
        self.site, self.spec, self.root = site, spec, site.folder / f"root-{site.count}"
        self.address = HOST if spec.is_unit else f"198.18.0.{site.count}"
        network = [] if spec.is_unit else self.connect()
        self.enter = [*network, *UNPRIVILEGED, f"--root={self.root}", f"--wd={spec.workdir}"]
        self.build_root()

    def connect(self) -> list[str]:
        hold = f"hostname {self.spec.name} && echo && exec sleep infinity"
        holder = subprocess.Popen(["unshare", "--net", "--uts", "sh", "-c", hold], stdout=subprocess.PIPE)
        assert holder.stdout and holder.stdout.readline()
        enter = [which("nsenter"), "--net", "--uts", f"--target={holder.pid}"]
        run(tool("IP"), *f"link add name port{holder.pid} up master hub type veth peer name eth0 netns {holder.pid}".split())
        for line in ("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up"):
            run(*enter, tool("IP"), *line.split())
        self.site.resolve(self.spec.host_names, self.address)
        return enter

    def path(self, inside: str) -> Path:
        path = self.root / inside.lstrip("/")
        path.parent.mkdir(parents=True, exist_ok=True)
        return path

    def build_root(self) -> None:
        folder = "/usr/bin" if self.spec.is_unit else "/usr/local/bin"
        for link in [*(f"{folder}/{name}" for name in ALIASES), "/usr/bin/casper-sidecar"]:
            self.path(link).symlink_to(f"{folder}/bowline")
        for name in PROGRAMS:
            shutil.copy(which(name), self.path(f"/bin/{name}"))
        shutil.copy(self.site.source / "config/runbook.yaml", self.path("/etc/bowline/runbook.yaml"))
        self.path("/etc/nsswitch.conf").write_text("hosts: files\n")
        system = ("/usr/lib", "/lib", "/lib64", "/etc/ssl/certs", "/proc", "/dev")
        mounts = {name: Path(name) for name in system if Path(name).exists()}
        mounts |= {f"{folder}/bowline": self.site.binary, "/etc/hosts": self.site.folder / "hosts", "/source": ROOT}
        mounts |= self.spec.writable | self.spec.read_only
        for target, source in mounts.items():
            self.path(target).mkdir(exist_ok=True) if source.is_dir() else self.path(target).touch()
        run("mount", "--bind", "-o", "ro", self.root, self.root)
        for target, source in mounts.items():
            run("mount", "--rbind", *(["-o", "ro"] if target in self.spec.read_only else []), source, self.path(target))

    def start(self) -> "Container":
        restrict = None if self.spec.may_compile else forbid_compilation
        self.process = self.site.spawn(self.spec.name, self.enter + self.spec.command, env=self.spec.env, preexec_fn=restrict)
        return self

    def stop(self) -> None:
        self.process.terminate()
        assert self.process.wait(WAIT_SECS) == 0, f"{self.spec.name} did not shut down cleanly"

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            if self.process.poll() is not None:
                raise ChildProcessError(f"{self.spec.name} has exited")
            for probe in self.spec.http_probes:
                run("curl", "--fail", "--silent", "--max-time", "4", f"http://{self.address}:{probe}")
            for command in self.spec.probes:
                self.execute(*command)
            return True

        until(f"the probes of {self.spec.name}", is_ready)

    def execute(self, *command: str, stdin: str = "", exits: Sequence[int] = (0,), env: dict[str, str] | None = None) -> str:
        """Like `docker exec`."""
        env = self.spec.env | (env or {})
        done = subprocess.run([*self.enter, *command], env=env, input=stdin, capture_output=True, text=True, timeout=WAIT_SECS)
        assert done.returncode in exits, f"{self.spec.name}: {command} exited with {done.returncode}: {done.stdout}{done.stderr}"
        return done.stdout or done.stderr

    def bowline(self, line: str, **options: Any) -> Any:
        return json.loads(self.execute("bowline", *line.split(), "--output", "json", **options))
