"""Translates a container's options (``cluster.records.container_options``) for the Docker Engine API."""

import io
import tarfile
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from agent.decide.model import LocalTask
from agent.decide.volumes import Unfit
from agent.docker import spec
from agent.docker.api import DockerApi
from agent.docker.network import joining
from cluster.records import ContainerDefinition
from cluster.records.container_options import OPTIONS_LABEL, CheckTimes, File

MILLISECOND_NS = 1_000_000
_MODES = {"cgroup": "CgroupnsMode", "userns": "UsernsMode", "uts": "UTSMode"}


def with_options(config: dict[str, Any], local: LocalTask, container: ContainerDefinition) -> dict[str, Any]:
    """Return the body of a create call with the options that ``spec`` has not seen to. Raises ``Unfit``."""
    options = container.options
    if unknown := sorted(options.extra):
        raise Unfit(f"label {OPTIONS_LABEL}: this agent does not know the option {unknown[0][:60]!r}")
    of_host = {
        "CpusetCpus": options.cpuset,
        "PidsLimit": options.pids_limit,
        "OomScoreAdj": options.oom_score_adj,
        "GroupAdd": list(options.group_add),
        "DnsOptions": list(options.dns_options),
        "DeviceCgroupRules": list(options.device_cgroup_rules),
        "Runtime": options.oci_runtime,
        **{_MODES[name]: "host" for name in options.host_namespaces},
    }
    host = {**config["HostConfig"], **_given(of_host)}
    if options.existing_mounts:
        host = _without_creating(host, options.existing_mounts)
    if options.log_driver:
        host["LogConfig"] = {"Type": options.log_driver}
        if options.log_driver != "none" and container.log_configuration is not None:
            host["LogConfig"]["Config"] = dict(container.log_configuration.options)
    config = {**config, **_given({"StopSignal": options.stop_signal, "Domainname": options.domainname})}
    config["Labels"] = {name: it for name, it in config["Labels"].items() if name != OPTIONS_LABEL}
    if options.no_entrypoint:
        config.setdefault("Entrypoint", [])
    if options.health is not None:
        config["Healthcheck"] = _health(config.get("Healthcheck", {}).get("Test", []), options.health)
    if options.network_of:
        host = joining(host, spec.container_name(local.id, options.network_of))
        config = {name: it for name, it in config.items() if name not in ("ExposedPorts", "Hostname")}
    return {**config, "HostConfig": host}


async def complete(
    api: DockerApi, container: ContainerDefinition, found: Mapping[str, Any], secrets: Mapping[str, str]
) -> None:
    """Prepare a created container, as inspected, for its start. It may be repeated. Raises ``Unfit``."""
    options = container.options
    if options.health is not None and container.health_check is None:
        test = (found["Config"].get("Healthcheck") or {}).get("Test") or ["NONE"]
        if test[0] == "NONE":
            raise Unfit(f"its health is to be checked, but image {container.image} has no HEALTHCHECK")
    copied = (file for file in options.secret_files if not file.is_mounted)
    if files := (*options.files, *(replace(file, content=secrets[file.content]) for file in copied)):
        await api.write_archive(found["Id"], "/", _archive(files))


def _without_creating(host: dict[str, Any], targets: Sequence[str]) -> dict[str, Any]:
    """Return a ``HostConfig`` with these ``Binds`` as ``Mounts``, whose source the engine never creates."""
    binds, mounts = [], [*host.get("Mounts", ())]
    for bind in host["Binds"]:
        source, target, *rest = bind.split(":")
        if target not in targets or not source.startswith("/"):
            binds.append(bind)
            continue
        flags = rest[0].split(",") if rest else []
        mount: dict[str, Any] = {
            "Type": "bind",
            "Source": source,
            "Target": target,
            "ReadOnly": "ro" in flags,
        }
        if propagation := next((flag for flag in flags if flag not in ("ro", "z", "Z")), ""):
            mount["BindOptions"] = {"Propagation": propagation}
        mounts.append(mount)
    return {**host, "Binds": binds, "Mounts": mounts}


async def _archive(files: Sequence[File]) -> AsyncIterator[bytes]:
    with tarfile.open(fileobj=(written := io.BytesIO()), mode="w") as archive:
        for file in files:
            content, entry = file.content.encode(), tarfile.TarInfo(file.path[1:])
            entry.size, entry.uid, entry.gid, entry.mode = len(content), file.uid, file.gid, file.mode
            archive.addfile(entry, io.BytesIO(content))
    yield written.getvalue()


def _health(test: list[str], times: CheckTimes) -> dict[str, Any]:
    """The engine takes from the image what is not given, the test too."""
    return _given(
        {
            "Test": test,
            "Interval": times.interval_ms * MILLISECOND_NS,
            "Timeout": times.timeout_ms * MILLISECOND_NS,
            "StartPeriod": times.start_period_ms * MILLISECOND_NS,
            "StartInterval": times.start_interval_ms * MILLISECOND_NS,
            "Retries": times.retries,
        }
    )


def _given(fields: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}
