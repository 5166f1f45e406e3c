"""The ``resolv.conf`` of a member of routed networks.

Docker's names only the resolver inside dockerd, which is gone while Docker restarts. This one has the agent
behind that. The container's own ``dnsServers`` are left to Docker's resolver: musl asks all that are listed
at once, and believes the first that says "no such name".
"""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from agent.host.resolv_conf import RESOLVER, text_of, values_of

OF_DOCKER = "127.0.0.11"


def member_resolver(host: Mapping[str, Any], of_machine: str) -> str:
    """Return the file for a ``HostConfig`` whose first ``Dns`` is the agent. PURE."""
    searches = values_of(of_machine, "search", "domain")
    domains = host.get("DnsSearch") or (searches[-1] if searches else ())
    options = host.get("DnsOptions") or [word for line in values_of(of_machine, "options") for word in line]
    if not any(option.startswith("ndots:") for option in options):
        options = [*options, "ndots:0"]  # members' names go before the search domains
    lines = [f"nameserver {OF_DOCKER}", f"nameserver {host['Dns'][0]}"]
    if searched := " ".join(domain for domain in domains if domain != "."):
        lines.append(f"search {searched}")
    return "\n".join((*lines, f"options {' '.join(options)}", ""))


def with_resolver(config: dict[str, Any], container_folder: Path) -> dict[str, Any]:
    """Return the body of a create call with that file, unless it mounts its own. Raises ``OSError``."""
    host = config["HostConfig"]
    mounts = host.get("Mounts", ())
    targets = [mount["Target"] for mount in mounts] + [bind.split(":")[1] for bind in host.get("Binds", ())]
    if RESOLVER in map(Path, targets):
        return config
    container_folder.mkdir(parents=True, exist_ok=True)
    file = container_folder / RESOLVER.name
    file.write_text(member_resolver(host, text_of(RESOLVER)), "utf-8")
    file.chmod(0o644)  # whichever user the container is
    is_read_only = bool(host.get("ReadonlyRootfs"))
    mount = {"Type": "bind", "Source": str(file), "Target": str(RESOLVER), "ReadOnly": is_read_only}
    return {**config, "HostConfig": {**host, "Mounts": [*mounts, mount]}}
