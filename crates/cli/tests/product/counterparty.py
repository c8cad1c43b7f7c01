"""A counterparty's witness of the deployment's checkpoint log, with a monitor of one organization."""

import subprocess

from deployment import Deployment, address, check, until
from network import reserve_port


class Counterparty:
    def __init__(self, site: Deployment, name: str) -> None:
        self.site, self.name, self.port, self.process = site, name, reserve_port(), None
        self.key = self.cli("--name", f"{name}.example/witness", "status")["key"]

    def cli(self, *words):
        return self.site.cli("witness", *words, data=self.site.folder / self.name, exits=(0, 1))

    def setting(self) -> dict[str, str]:
        return {"key": self.key, "url": f"http://{address(self.port)}"}

    def start(self, tenant: str | None = None) -> None:
        """Starts the witness, or kills and restarts it. With a tenant, it monitors that one's approvals and journal."""
        self.stop()
        site, env = self.site, {"BOWLINE_URL": self.site.url}
        command = [site.binary, "witness", "--data", site.folder / self.name, "--listen", address(self.port)]
        command += ["--log", until("the log's key", lambda: site.cli("checkpoints", "status")["keys"])[-1]]
        if tenant:
            env["BOWLINE_API_KEY"] = site.cli("checkpoints", "monitor-key", "--tenant", tenant)["apiKey"]
            command += ["--monitor", f"{tenant}/approvals", "--monitor", f"{tenant}/journal", "--interval", "1s"]
        with (site.folder / f"{self.name}.log").open("a") as log:
            self.process = subprocess.Popen(command, env=env, stdout=log, stderr=log)

    def stop(self) -> None:
        if self.process:
            self.process.kill()
            self.process.wait()

    def open_alarms(self) -> list[dict]:
        check(self.process.poll() is None, f"the witness {self.name} has exited")
        return [alarm for alarm in self.cli("status")["alarms"] if not alarm["is_accepted"]]
