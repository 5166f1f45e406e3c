"""Tells whether a backup's place would outlive the cluster's servers."""

import re
import socket
from collections.abc import Collection, Iterable
from ipaddress import ip_address
from pathlib import Path

import psutil

from journal.util.endpoints import host_of

NETWORK_FILE_SYSTEMS = ("nfs", "nfs4", "cifs", "smb3", "fuse.sshfs")
"""Those whose mount names the machine that has the files."""
_REMOTE_HOST = re.compile(r"(?://)?(?:[^@/]+@)?(?:\[(?P<ipv6>[^\]]+)\]|(?P<host>[^:/]+))[:/]")


def addresses_of(host: str) -> set[str]:
    """Return a host's IP addresses; none if it does not resolve."""
    try:
        return {str(result[4][0]) for result in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM)}
    except OSError, ValueError:
        return set()


def own_addresses() -> set[str]:
    return {each.address.partition("%")[0] for listed in psutil.net_if_addrs().values() for each in listed}


def server_addresses(endpoints: Iterable[str]) -> set[str]:
    """Return the addresses of the machines with a node: all of this one's, if it may be among them.

    It may if a node's name is unknown here, or stands for loopback, as a Debian machine's own name does.
    """
    resolved, own = [addresses_of(host_of(endpoint)) for endpoint in endpoints], own_addresses()
    servers = set[str]().union(*resolved)
    return servers if all(_are_foreign(each, own) for each in resolved) else servers | own


def is_elsewhere(host: str, servers: Collection[str]) -> bool:
    """Return whether a host is known to be neither loopback nor one of ``server_addresses``."""
    return _are_foreign(addresses_of(host), servers)


def _are_foreign(addresses: Collection[str], known: Collection[str]) -> bool:
    """Return whether there are addresses, and none is loopback or in ``known``."""
    return bool(addresses) and not any(each in known or ip_address(each).is_loopback for each in addresses)


def file_server_of(path: Path, mounts: Iterable[tuple[str, str, str]]) -> str:
    """Return the host that stores a path; "" for this one. ``mounts``: device, mount point, type."""
    above = [mount for mount in mounts if path.is_relative_to(mount[1])]
    device, _point, kind = max(reversed(above), key=lambda mount: len(mount[1]), default=("", "", ""))
    match = _REMOTE_HOST.match(device) if kind in NETWORK_FILE_SYSTEMS else None
    return (match["ipv6"] or match["host"]) if match else ""


def outlives_servers(path: Path, endpoints: Iterable[str]) -> bool:
    """Return whether a file is stored on a machine without a node: this one, or one that it mounts."""
    mounts = [(each.device, each.mountpoint, each.fstype) for each in psutil.disk_partitions(all=True)]
    servers, host = server_addresses(endpoints), file_server_of(path.resolve(), mounts)
    return is_elsewhere(host, servers) if host else own_addresses().isdisjoint(servers)
