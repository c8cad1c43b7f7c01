"""Runs shipped deployments: `main.py BINARY SCENARIO...`.

Each scenario gets its own user, mount, network and process namespaces. It reaches nothing outside them, uses the shipped ports
and paths unchanged, and leaves no process behind.
"""

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import scenarios
from sandbox import Site

NAMESPACES = "setpriv --pdeathsig KILL unshare --map-root-user --net --pid --kill-child --mount-proc"


def run_isolated(binary: str, name: str, folder: str) -> None:
    site = Site(Path(binary), Path(folder))
    try:
        getattr(scenarios, name)(site)
    except Exception:
        for log in sorted(site.folder.glob("*.log")):
            print(f"--- {log.name}", *log.read_text().splitlines()[-15:], sep="\n", flush=True)
        raise


def main(binary: str, *names: str) -> None:
    for name in names:
        started = time.monotonic()
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run([*NAMESPACES.split(), sys.executable, "-B", __file__, "--isolated", binary, name, folder], check=True)
        print(f"{name}: passed in {time.monotonic() - started:.0f} s", flush=True)


if sys.argv[1] == "--isolated":
    run_isolated(*sys.argv[2:])
else:
    main(os.path.abspath(sys.argv[1]), *sys.argv[2:])
