"""One function for each shipped deployment. Each supplies only what the manual asks of an operator."""

import json
import secrets
import shutil
import subprocess
import sys
from collections.abc import Sequence

import jobs
import neighbours
from jobs import require_clean_doctor
from manifests import compose, documents, image, kubernetes, unit, variables
from recovery import total_loss
from sandbox import HOST, ROOT, Container, Site, Spec, run, tool, until

CHART = ROOT / "deploy/production/chart"
#: The manual asks for TLS or a proxy in front of every node that other machines can reach.
PROXY = {"TRUST_PROXY_HEADERS": "true", "TRUST_PROXY_ALLOWLIST": HOST}
SETTINGS = "--config /etc/bowline/bowline.yaml"


def production_compose(site: Site) -> None:
    (site.source / "deploy/production/.env").write_text("".join(f"{k}={v}\n" for k, v in production_secrets(site).items()))
    run(tool("PROMTOOL"), "check", "config", "--syntax-only", site.source / "deploy/production/prometheus.yaml")
    members = start(site, compose(site, "deploy/production/compose.yaml"))
    check_production(members)

    first = members[0]
    first.bowline(f"backup create {SETTINGS}")
    jobs.purchase(members, 2)
    first.bowline("cluster stop --all")
    first.bowline(f"backup restore --replace {SETTINGS}")
    first.execute("bowline", "cluster", "start", "--verify")
    first.bowline("rewind accept --yes")
    check_members(members)
    jobs.purchase(members, 2)
    check_production_recovery(site, members)


def production_helm(site: Site) -> None:
    manifests = run(tool("HELM"), "template", "shop", CHART, "--set=backup.claimName=backups")
    specs = kubernetes(site, manifests, {"bowline": production_secrets(site), "bowline-ca": authority(site)})
    members = start(site, specs)
    check_production(members)

    # All pods return at new addresses, and the founder without its volume.
    for member in members:
        member.stop()
    shutil.rmtree(specs[0].writable["/var/lib/bowline"] / "data")
    members = start(site, specs)
    check_members(members)
    jobs.purchase(members, 2)
    check_production_recovery(site, members)


def chart_validation(site: Site) -> None:
    helm, bucket = tool("HELM"), "--set=backup.destination=s3://backups/bowline"
    run(helm, "lint", "--strict", CHART, bucket)
    for invalid in ([], ["--set=backup.destination=/tmp"], [bucket, "--set=backup.claimName=a"], [bucket, "--set=replicas=2"]):
        assert subprocess.run([helm, "template", CHART, *invalid], capture_output=True).returncode != 0, invalid
    run(helm, "package", CHART, "--destination", site.folder)
    (package,) = site.folder.glob("*.tgz")
    version = run(site.binary, "--version").split()[1]
    assert package.name == f"bowline-{version}.tgz"

    file = site.folder / "rendered.yaml"
    file.write_text(run(helm, "template", package, bucket, "--set=monitoring.enabled=false,storage.className=fast"))
    assert "WARN" not in run(sys.executable, "-m", "kubernetes_validate", "--strict", file)
    file.write_text("settings: {backup: {keep: 0}, chain: {block_gas_max: 3000000000}}")
    resources = {one["kind"]: one for one in documents(run(helm, "template", package, bucket, "--values", file))}
    settings = resources["ConfigMap"]["data"]["bowline.yaml"]
    assert all(line in settings for line in ("keep: 0", "interval_hours: 24", "block_gas_max: 3000000000")), settings
    file.write_text(json.dumps(resources["PrometheusRule"]["spec"]))
    assert "bowline_rewind_halted" in file.read_text()
    run(tool("PROMTOOL"), "check", "rules", file)


def cluster_compose(site: Site) -> None:
    check_agent_cluster(site, start(site, compose(site, "deploy/cluster/compose.yaml")))


def cluster_kubernetes(site: Site) -> None:
    manifests = (ROOT / "deploy/cluster/kubernetes.yaml").read_text()
    check_agent_cluster(site, start(site, kubernetes(site, manifests, {"caxton-ca": authority(site)})))


def roles_compose(site: Site) -> None:
    make_env(site)
    services = {one.spec.name: one for one in start(site, compose(site, "docker-compose.yml"))}
    check_roles(site, services["api-gateway"], list(services.values()))


def roles_systemd(site: Site) -> None:
    make_env(site)
    names = sorted(file.stem for file in (ROOT / "deploy/systemd").glob("bowline-*.service"))
    units = {one.spec.name: one for one in start(site, [bowline_unit(site, name) for name in names])}
    check_roles(site, units["bowline-api-gateway"], list(units.values()))


def hosted_actions(site: Site) -> None:
    """Agents and the chain get their jobs in a process without the worker role."""
    make_env(site)
    enable_purchases(site)
    host, worker = bowline_unit(site, "bowline"), bowline_unit(site, "bowline-action-workers@")
    host.command[host.command.index("all")] = "gateway,triggers,indexer,agents,chain"
    node = start(site, [host, worker])[0]
    jobs.apply_purchase(node)
    jobs.purchase([node], 1)
    call = {"contract": "acc://counter.acme", "entry": "increment", "args": {"amount": 1}}
    condition = {"condition_type": "event_type_equals", "value": "ping"}
    actions = [{"action_type": "call_contract", "config": call}]
    jobs.apply(node, triggers=[{"name": "call", "registry": "line", "conditions": [condition], "actions": actions}])
    jobs.append(node, "ping")
    until("the contract call", lambda: jobs.counter(node) == 2)
    require_clean_doctor(node, "processes", "deliveries")


def single_container(site: Site) -> None:
    spec = image(site, "bowline")
    spec.writable["/var/backups/bowline"] = site.volume("bowline-backups")
    spec.http_probes = ["8080/ready"]
    (node,) = start(site, [spec])
    jobs.approval(node)
    (node,) = total_loss(site, [node])
    jobs.approve_order(node, node)
    require_clean_doctor(node, "deliveries")


def single_systemd(site: Site) -> None:
    make_env(site)
    enable_purchases(site)
    (node,) = start(site, [bowline_unit(site, "bowline")])
    jobs.apply_purchase(node)
    jobs.purchase([node], 1)
    (node,) = total_loss(site, [node], database="erc8004_backend")
    jobs.purchase([node], 2)
    require_clean_doctor(node, "deliveries", "chain_blocks")


def caxton_systemd(site: Site) -> None:
    (node,) = start(site, [caxton_unit(site)])
    jobs.agents([node])
    data = "--data /var/lib/caxton"
    (node,) = total_loss(site, [node], settings=data, url=data)
    require_clean_doctor(node, options=data)


def forbidden_compilation(site: Site) -> None:
    """With an operator's own MemoryDenyWriteExecute=yes, both engines blame the node and not the module."""
    spec = caxton_unit(site)
    spec.may_compile = False
    (node,) = start(site, [spec])
    # (module (func (result f32) f32.const 0)); floats select the second engine.
    floats = bytes.fromhex("0061736d01000000 0105016000017d 03020100 0a0901070043000000000b")
    (spec.writable["/tmp"] / "floats.wasm").write_bytes(floats)
    for module in (jobs.COUNTER_AGENT, "/tmp/floats.wasm"):
        error = node.execute("caxton", "deploy", module, *jobs.ORGANIZATION.split(), exits=range(1, 6))
        assert "MemoryDenyWriteExecute" in error and "INVALID_WASM" not in error, error


def accumen_systemd(site: Site) -> None:
    simulator, settings = "http://127.0.0.1:26660", site.source / "config/production.yaml"
    site.spawn("accumulate", [site.binary, "accumulate-simulator", "--block-ms=0"])
    settings.write_text(settings.read_text() + f'bridge.endpoints: ["{simulator}/v3"]\n')
    spec = unit(site, "accumen", {"/etc/accumen/production.yaml": settings})
    spec.http_probes = ["8082/health"]
    (node,) = start(site, [spec])
    url = "--url http://127.0.0.1:8083"
    identity = {"url": "acc://accumen.acme", "public_key": json.loads(node.execute("accucli", "status"))["account"]}
    run("curl", "--fail", "--json", json.dumps(identity | {"acme": 1000, "credits": 100000}), f"{simulator}/simulate/identity")
    node.bowline(f"chain keys create default {url}")
    node.bowline(f"chain deploy acc://counter.acme /source/crates/chain/contracts/counter.wasm {url}")
    require_clean_doctor(node, "chain_blocks", "chain_bridge", options=url)
    (node,) = total_loss(site, [node], url=url)
    require_clean_doctor(node, "chain_blocks", "chain_bridge", options=url)


def sidecar_compose(site: Site) -> None:
    make_env(site, "NODE_HOST=casper-node")
    neighbours.serve(14101, 18101)
    services = {one.spec.name: one for one in start(site, compose(site, "docker-compose.yml", "docker-compose.sidecar.yml"))}
    check_sidecar(site, services["casper-sidecar"], services["backend"])


def sidecar_kubernetes(site: Site) -> None:
    secret = {name: value.replace("localhost", HOST) for name, value in make_env(site).items()}
    neighbours.serve(14101, 18101)
    manifests = [(ROOT / f"infrastructure/k8s/{name}.yaml").read_text() for name in ("sidecar", "backend")]
    check_sidecar(site, *start(site, [spec for text in manifests for spec in kubernetes(site, text, {"bowline": secret})]))


def check_production(members: Sequence[Container]) -> None:
    jobs.apply_purchase(members[1])
    jobs.purchase(members, 1)
    assert len(until("the scheduled backup", lambda: members[0].bowline("backup list")["backups"])) == 1
    members[2].bowline(f"backup verify {SETTINGS}")
    check_members(members)
    for member in members:
        check_metrics(member)


def check_production_recovery(site: Site, members: Sequence[Container]) -> None:
    members = total_loss(site, members, database="bowline", is_cluster=True, settings=SETTINGS)
    check_members(members)
    jobs.purchase(members, 3)


def check_roles(site: Site, gateway: Container, processes: Sequence[Container]) -> None:
    jobs.approval(gateway)
    require_clean_doctor(gateway, "processes", "deliveries", "redis")
    others = [process for process in processes if process is not gateway]
    gateway = total_loss(site, [gateway, *others], database="erc8004_backend")[0]
    jobs.approve_order(gateway, gateway)
    require_clean_doctor(gateway, "processes", "deliveries", "redis")


def check_metrics(member: Container) -> None:
    """Scrapes as Prometheus does. A standby's height must advance, or it raises AccumenBlockProductionStopped."""

    def is_quiet() -> bool:
        key = f"Authorization: Bearer {member.spec.env['BOOTSTRAP_ADMIN_API_KEY']}"
        lines = set(run("curl", "--fail", "--header", key, f"http://{member.address}:8080/metrics").splitlines())
        return {"bowline_backup_overdue 0", "bowline_rewind_halted 0"} <= lines and "accumen_current_height 0" not in lines

    until(f"the metrics of {member.spec.name}", is_quiet)


def check_members(members: Sequence[Container]) -> None:
    for member in members:
        require_clean_doctor(member, "backups", "chain_blocks", "cluster_members", warned=["replication"])


def check_agent_cluster(site: Site, members: Sequence[Container]) -> None:
    jobs.agents(members)
    members = total_loss(site, members, is_cluster=True)
    invoked = members[-1].execute("caxton", "agent", "invoke", "counter", *jobs.ORGANIZATION.split())
    assert json.loads(invoked)["total"] == len(members) + 1
    for member in members:
        require_clean_doctor(member, "cluster_members")


def check_sidecar(site: Site, sidecar: Container, backend: Container) -> None:
    until("the last block", lambda: backend.execute("curl", "--fail", "http://casper-sidecar:18888/block/73"))
    jobs.approval(backend)
    (sidecar,) = total_loss(site, [sidecar])
    require_clean_doctor(sidecar, "casper")
    require_clean_doctor(backend, "processes", "deliveries")


def start(site: Site, specs: Sequence[Spec]) -> list[Container]:
    for spec in specs:
        spec.env |= PROXY
        # A backup in a container's own layer would be deleted by the upgrade that it was taken for.
        backups = spec.writable.get("/var/backups/bowline")
        assert backups is None or "/layer-" not in str(backups), f"{spec.name} has no volume for backups"
    containers = [Container(site, spec).start() for spec in specs]
    for container in containers:
        container.wait_until_ready()
    return containers


def production_secrets(site: Site) -> dict[str, str]:
    keys = {name: secrets.token_hex(32) for name in ("BOWLINE_SECRETS_KEY", "BOOTSTRAP_ADMIN_API_KEY")}
    return keys | {"DATABASE_URL": neighbours.postgres(site, "bowline"), "TRIGGERS_DELIVERY_ALLOW": HOST}


def authority(site: Site) -> dict[str, str]:
    (site.folder / "caxton").symlink_to(site.binary)
    run(site.folder / "caxton", "security", "init-ca", "--output", site.folder / "certs")
    return {file.name: file.read_text() for file in (site.folder / "certs").iterdir()}


def make_env(site: Site, extra: str = "") -> dict[str, str]:
    """Creates `.env`, and starts the servers that it names."""
    neighbours.redis(site)
    neighbours.postgres(site, "erc8004_backend")
    run(tool("BASH"), site.source / "scripts/make-env.sh")
    file = site.source / ".env"
    file.write_text(f"{file.read_text()}TRIGGERS_DELIVERY_ALLOW={HOST}\n{extra}\n")
    return variables(file.read_text())


def enable_purchases(site: Site) -> None:
    with (site.source / "config/runbook.yaml").open("a") as settings:
        settings.write("agents: {enabled: true}\nchain: {id: purchase, faucet: 1000000000, block_time_ms: 100}\n")


def bowline_unit(site: Site, name: str) -> Spec:
    spec = unit(site, name, {"/etc/bowline/bowline.env": site.source / ".env"})
    spec.http_probes = [f"{spec.command[spec.command.index('--port') + 1]}/ready"]
    return spec


def caxton_unit(site: Site) -> Spec:
    spec = unit(site, "caxton", {"/etc/caxton/config.yaml": site.source / "config/caxton.yaml"})
    spec.probes = [["curl", "--fail", "http://127.0.0.1:8080/ready"]]
    return spec
