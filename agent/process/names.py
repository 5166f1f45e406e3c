"""DNS resolver configuration of a process. In its own network, the machine's loopback is unreachable."""

import os
from pathlib import Path

from agent.decide.nsswitch import with_dns_first
from agent.host.resolv_conf import RESOLVER, nameservers, text_of
from cluster.records import ContainerDefinition
from cluster.records.memberships import ipv4_or_empty

UPSTREAM = Path("/run/systemd/resolve/resolv.conf")
"""Where systemd-resolved, which listens on loopback, says whom it asks itself."""
NSSWITCH = Path("/etc/nsswitch.conf")
NSCD = Path("/var/run/nscd/socket")
"""If it accepts connections, glibc leaves every look-up to nscd, which reads the machine's files."""
COVERED = (RESOLVER, NSSWITCH, NSCD)


def resolver_files(container: ContainerDefinition, folder: Path) -> dict[str, str]:
    """Return what a container has in place of the machine's files, by path; nothing if those will do."""
    told, nsswitch = text_of(RESOLVER), text_of(NSSWITCH)
    wanted = resolver(container, told, text_of(UPSTREAM))
    if wanted == told:
        return {}
    texts = {RESOLVER: wanted}
    if (switched := with_dns_first(nsswitch)) != nsswitch:
        texts[NSSWITCH] = switched
    if os.path.lexists(NSCD):
        texts[NSCD] = ""
    for path, text in texts.items():
        (folder / path.name).write_text(text, "utf-8")
        (folder / path.name).chmod(0o644)  # whichever user the container is
    return {str(path): str(folder / path.name) for path in texts}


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
        servers += filter(ipv4_or_empty, nameservers(text_of(file)))
    return servers


def _servers(text: str) -> list[str]:
    return [f"nameserver {server}" for server in nameservers(text)]


def _reached(text: str) -> list[str]:
    return [line for line in _servers(text) if not line.startswith(("nameserver 127.", "nameserver ::1"))]
