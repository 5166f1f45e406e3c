"""Whom a process asks for names. In a network of its own, the machine's loopback is not there."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from agent.host.resolv_conf import RESOLVER, nameservers
from cluster.records import ContainerDefinition
from cluster.records.memberships import ipv4_or_empty

UPSTREAM = Path("/run/systemd/resolve/resolv.conf")
"""Where systemd-resolved, which listens on loopback, says whom it asks itself."""


def resolver_files(
    container: ContainerDefinition, folder: Path, machine: Path = RESOLVER, upstream: Path = UPSTREAM
) -> dict[str, str]:
    """Return what a container has in place of the machine's ``resolv.conf``; nothing where that will do."""
    try:
        told = machine.read_text("utf-8", "replace")
        beyond = upstream.read_text("utf-8", "replace") if upstream.exists() else ""
    except OSError:
        return {}
    wanted = resolver(container, told, beyond)
    if wanted == told:
        return {}
    own = folder / "resolv.conf"
    own.write_text(wanted, "utf-8")
    own.chmod(0o644)  # whichever user the container is
    return {str(machine): str(own)}


def resolver(container: ContainerDefinition, told: str, beyond: str) -> str:
    """Return a ``resolv.conf``: the definition's servers and domains, else the machine's that are reached."""
    given = [f"nameserver {server}" for server in container.dns_servers]
    servers = given or _reached(told) or _reached(beyond)
    if not servers or (servers == _servers(told) and not container.dns_search_domains):
        return told
    kept = [line for line in told.splitlines() if line.split()[:1] == ["options"]]
    domains = [line for line in told.splitlines() if line.split()[:1] in (["search"], ["domain"])]
    if container.dns_search_domains:
        domains = ["search " + " ".join(container.dns_search_domains)]
    return "\n".join((*servers, *domains, *kept, ""))


def machine_resolvers() -> list[str]:
    """Return the IPv4 servers that tasks ask if the agent has no DNS server for them."""
    servers: list[str] = []
    for file in (RESOLVER, UPSTREAM):
        with suppress(OSError):
            servers += filter(ipv4_or_empty, nameservers(file.read_text("utf-8", "replace")))
    return servers


def _servers(text: str) -> list[str]:
    return [f"nameserver {server}" for server in nameservers(text)]


def _reached(text: str) -> list[str]:
    return [line for line in _servers(text) if not line.startswith(("nameserver 127.", "nameserver ::1"))]
