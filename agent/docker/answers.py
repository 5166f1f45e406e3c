"""Translates Docker Engine responses about containers and images into the agent's types."""

import datetime
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from agent.decide.model import ContainerState, Phase
from agent.docker.spec import RANGES, Image
from agent.supervision.reasons import after_oom_kill
from cluster.records import HealthStatus, NetworkBinding, NetworkInterface, Protocol

_NO_TIME = "0001-01-01T00:00:00Z"
UNNAMED_VOLUME = re.compile(r"[0-9a-f]{64}")
_TIME = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?(Z|[+-]\d\d:\d\d)")
_HEALTH = {"healthy": HealthStatus.HEALTHY, "unhealthy": HealthStatus.UNHEALTHY}


def state_of(found: Mapping[str, Any], *, had_oom_kill: bool = False) -> ContainerState:
    """Return what an inspection says of a container that was started by us, or is to be."""
    state = found["State"]
    status = state["Status"]
    phase = Phase.RUNNING
    if status == "created":
        phase = Phase.CREATED
    elif status in ("exited", "dead") or (status == "removing" and not state.get("Running")):
        phase = Phase.STOPPED
    known = ContainerState(
        phase=phase,
        runtime_id=found["Id"],
        image_digest=str(found.get("Image", "")),
        started_at=parse_time(state.get("StartedAt")),
        health=_health(state),
        network_bindings=network_bindings(found),
    )
    if phase is not Phase.STOPPED:
        return known
    reason = after_oom_kill(int(state["ExitCode"])) if had_oom_kill else None
    return replace(
        known,
        health=None,
        network_bindings=(),
        stopped_at=parse_time(state.get("FinishedAt")),
        exit_code=int(state["ExitCode"]),
        reason=reason or (f"CannotStartContainerError: {state['Error']}" if state.get("Error") else None),
        failed_to_start=known.started_at is None,
    )


def network_bindings(found: Mapping[str, Any]) -> tuple[NetworkBinding, ...]:
    """Return where a container's ports are on the host, in order; IPv4's where both are there."""
    ports = dict((found.get("NetworkSettings") or {}).get("Ports") or {})
    bindings: list[NetworkBinding] = []
    for name in ((found.get("Config") or {}).get("Labels") or {}).get(RANGES, "").split():
        ports_of_range, _, protocol = name.partition("/")
        first, _, last = ports_of_range.partition("-")
        each = [ports.pop(f"{port}/{protocol}", None) for port in range(int(first), int(last) + 1)]
        if each[0] and each[-1]:
            bindings.append(
                NetworkBinding(
                    bind_ip=each[0][0]["HostIp"] or "0.0.0.0",
                    container_port_range=ports_of_range,
                    host_port_range=f"{each[0][0]['HostPort']}-{each[-1][0]['HostPort']}",
                    protocol=Protocol(protocol),
                )
            )
    for name in sorted(ports, key=lambda text: (int(text.partition("/")[0]), text)):
        port, _, protocol = name.partition("/")
        hosts = ports[name] or []
        bindings.extend(
            NetworkBinding(
                bind_ip=host["HostIp"] or "0.0.0.0",
                container_port=int(port),
                host_port=int(host["HostPort"]),
                protocol=Protocol(protocol),
            )
            for host in [h for h in hosts if ":" not in h["HostIp"]] or hosts
        )
    return tuple(bindings)


def network_interfaces(found: Mapping[str, Any]) -> tuple[NetworkInterface, ...]:
    """Return a container's addresses in the engine's networks."""
    networks = (found.get("NetworkSettings") or {}).get("Networks") or {}
    return tuple(
        NetworkInterface(private_ipv4_address=each["IPAddress"], mac_address=each.get("MacAddress") or "")
        for _, each in sorted(networks.items())
        if each.get("IPAddress")
    )


def digest_of(image: Image, found: Mapping[str, Any]) -> str:
    """Return the digest of the manifest by which an image was pulled; "" where it came in another way."""
    if image.tag.startswith("sha256:"):
        return image.tag
    known = [text.partition("@") for text in found.get("RepoDigests") or ()]
    short = image.name.removeprefix("docker.io/").removeprefix("library/")
    return next((digest for name, _, digest in known if name == short), known[0][2] if known else "")


def data_directory(volume: Mapping[str, Any]) -> str:
    """Return where the engine keeps a volume's data; "" if a driver mounts it."""
    return str(volume["Mountpoint"]) if volume.get("Driver") == "local" and not volume.get("Options") else ""


def image_volumes(found: Mapping[str, Any]) -> list[str]:
    """Return the paths at which the engine gave a container an unnamed volume, for its image's ``VOLUME``."""
    mounts = found.get("Mounts") or ()
    return sorted(each["Destination"] for each in mounts if UNNAMED_VOLUME.fullmatch(each.get("Name", "")))


def parse_time(text: str | None) -> float | None:
    """Return seconds since the epoch of the engine's time; None where it has none."""
    match = _TIME.fullmatch(text or "")
    if match is None or text == _NO_TIME:
        return None
    whole = datetime.datetime.fromisoformat(match[1] + match[3])
    return whole.timestamp() + float(match[2] or 0)


def _health(state: Mapping[str, Any]) -> HealthStatus | None:
    health = state.get("Health")
    if not health or health.get("Status") in (None, "none"):
        return None
    return _HEALTH.get(health["Status"], HealthStatus.UNKNOWN)
