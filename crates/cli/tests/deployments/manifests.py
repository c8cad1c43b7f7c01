"""Reads the Dockerfile, Compose files, Kubernetes manifests and systemd units into the processes that they start."""

import json
import re
import shlex
from collections import defaultdict
from pathlib import Path
from typing import Any

import yaml  # type: ignore[import-untyped]
from sandbox import Container, Site, Spec, extract, run, tool

ENTRYPOINT, CMD = (json.loads(extract("Dockerfile", rf"^{name} (.*)")) for name in ("ENTRYPOINT", "CMD"))
OWNED_FOLDERS = extract("Dockerfile", r"--owner bowline .* 0700 (.*)").split()
#: Secrets and ConfigMaps by name.
Objects = dict[str, dict[str, str]]


def variables(text: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE))


def documents(text: str) -> list[Any]:
    return [document for document in yaml.safe_load_all(text) if document]


def image(site: Site, name: str, entrypoint: list[str] | None = None, arguments: list[str] | None = None) -> Spec:
    """A custom entry point discards the image's arguments, in both Docker and Kubernetes."""
    command = (entrypoint or ENTRYPOINT) + (arguments or ([] if entrypoint else CMD))
    env = variables(extract("Dockerfile", r"^ENV (.*)").replace(" ", "\n"))
    env["PATH"] = extract("xtask/src/release/image.rs", r'"PATH=(.*?)"')
    spec = Spec(name, command, env, extract("Dockerfile", r"^WORKDIR (.*)"))
    spec.writable = {folder: site.volume(f"layer-{name}{folder}") for folder in [*OWNED_FOLDERS, "/tmp"]}
    target, link = map(Path, extract("Dockerfile", r"^RUN ln -s (.*)").split())
    (spec.writable[str(link.parent)] / link.name).symlink_to(target)
    return spec


def compose(site: Site, *files: str) -> list[Spec]:
    """The long-running Bowline services, as Compose itself resolves them. One-off services run here."""
    resolved = run(tool("COMPOSE"), *(f"--file={site.source / file}" for file in files), "config", "--format=json")
    specs = []
    for name, service in json.loads(resolved)["services"].items():
        if not service["image"].startswith("bowline:"):
            continue
        spec = image(site, name, service.get("entrypoint"), service.get("command"))
        spec.env |= service.get("environment", {})
        spec.host_names = [name]
        for mount in service.get("volumes", []):
            source = site.volume(mount["source"]) if mount["type"] == "volume" else Path(mount["source"])
            assert mount.get("read_only") or mount["target"] in OWNED_FOLDERS, f"{mount} would belong to root"
            (spec.read_only if mount.get("read_only") else spec.writable)[mount["target"]] = source
        if "restart" in service:
            spec.probes = [service["healthcheck"]["test"][1:]]
            specs.append(spec)
        else:
            Container(site, spec).execute(*spec.command)
    return specs


def kubernetes(site: Site, text: str, secrets: Objects) -> list[Spec]:
    resources = documents(text)
    maps = {one["metadata"]["name"]: one["data"] for one in resources if one["kind"] == "ConfigMap"}
    services = {one["metadata"]["name"]: one["spec"] for one in resources if one["kind"] == "Service"}
    (workload,) = (one for one in resources if one["kind"] in ("Deployment", "StatefulSet"))
    template, specs = workload["spec"]["template"], []
    for index in range(workload["spec"]["replicas"]):
        spec = pod(site, f"{workload['metadata']['name']}-{index}", template["spec"], secrets, maps)
        labels = template["metadata"]["labels"] | {"statefulset.kubernetes.io/pod-name": spec.name}
        for name, service in services.items():
            if not service["selector"].items() <= labels.items():
                assert index > 0, f"{name} does not select the first pod"
                continue
            is_headless = name == workload["spec"].get("serviceName") and service["publishNotReadyAddresses"]
            spec.host_names.append(f"{spec.name}.{name}" if is_headless else name)
        specs.append(spec)
    return specs


def pod(site: Site, name: str, template: Any, secrets: Objects, maps: Objects) -> Spec:
    (container,) = template["containers"]
    assert template["securityContext"]["runAsUser"] == 10001
    spec = image(site, name, container.get("command"), container.get("args"))
    if container.get("securityContext", {}).get("readOnlyRootFilesystem"):
        spec.writable = {}

    def expand(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: spec.env.get(found[1], found[0]), text)

    for source in container.get("envFrom", []):
        spec.env |= secrets[source["secretRef"]["name"]]
    for variable in container["env"]:
        match variable.get("valueFrom"):
            case {"fieldRef": {"fieldPath": "metadata.name"}}:
                spec.env[variable["name"]] = name
            case {"secretKeyRef": reference}:
                spec.env[variable["name"]] = secrets[reference["name"]][reference["key"]]
            case _:
                spec.env[variable["name"]] = expand(variable["value"])
    spec.command = [expand(word) for word in spec.command]
    volumes = {volume["name"]: volume for volume in template["volumes"]}
    for mount in container["volumeMounts"]:
        volume = volumes.get(mount["name"], {})
        folder = site.volume(volume.get("persistentVolumeClaim", {}).get("claimName", f"{mount['name']}-{name}"))
        folder.chmod(0o2775)
        files = maps[volume["configMap"]["name"]] if "configMap" in volume else {}
        files = secrets[volume["secret"]["secretName"]] if "secret" in volume else files
        for file, content in files.items():
            (folder / file).write_text(content)
        if not files:
            (folder / mount.get("subPath", "")).mkdir(exist_ok=True)
        (spec.read_only if files else spec.writable)[mount["mountPath"]] = folder / mount.get("subPath", "")
    ports = {port["name"]: port["containerPort"] for port in container["ports"]}
    for probe in (value for key, value in container.items() if key.endswith("Probe")):
        if "exec" in probe:
            spec.probes.append(probe["exec"]["command"])
        else:
            spec.http_probes.append(f"{ports[probe['httpGet']['port']]}{probe['httpGet']['path']}")
    return spec


def unit(site: Site, name: str, installed: dict[str, Path]) -> Spec:
    """Runs the unit's ExecStartPre. `installed` has the files that the README tells operators to install."""
    text = (site.source / f"deploy/systemd/{name}.service").read_text().replace("%S", "/var/lib").replace("%i", "1")
    settings = defaultdict(list)
    for key, value in re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE):
        settings[key].append(value)
    assert settings["User"] == ["bowline"]
    env = {"PATH": "/usr/bin:/bin"} | variables("\n".join(settings["Environment"]))
    for file in settings["EnvironmentFile"]:
        if not file.startswith("-"):
            env |= variables(installed[file].read_text())
    workdir = "".join(settings["WorkingDirectory"]) or "/"
    spec = Spec(name, shlex.split(settings["ExecStart"][0]), env, workdir, read_only=installed, is_unit=True)
    spec.writable = {f"/var/lib/{state}": site.volume(state) for state in settings["StateDirectory"]}
    spec.writable["/tmp"] = site.volume(f"tmp-{name}")
    spec.may_compile = settings["MemoryDenyWriteExecute"] != ["yes"]
    for command in settings["ExecStartPre"]:
        Container(site, spec).execute(*shlex.split(command))
    return spec
