"""Reads the network configuration of the balancer's machine: addresses, routes and free ports."""

import os
import re
import socket
import sys
from contextlib import suppress
from pathlib import Path

import psutil

from cluster.peers import address_towards
from cluster.records.memberships import ipv4_or_empty
from journal.util.endpoints import endpoint_of

ROUTES = Path("/proc/self/net/route")
TUNNEL = re.compile(r"sytn[0-9a-f]{5}w")
"""The name of an agent's WireGuard device."""


def own_addresses() -> set[str]:
    return {it.address for link in psutil.net_if_addrs().values() for it in link if ipv4_or_empty(it.address)}


def source_for(address: str) -> str:
    try:
        return address_towards([endpoint_of(address, 1)])
    except OSError:
        return ""


def tunnelled_subnets() -> frozenset[str]:
    """Return the subnets whose preferred route leads into an agent's tunnel."""
    links: dict[str, str] = {}
    with suppress(OSError):
        for row in ROUTES.read_text(errors="replace").splitlines()[1:]:  # a subnet's routes come by metric
            link, to, _gateway, _flags, _references, _uses, _metric, mask, *_ = row.split()
            address = socket.inet_ntoa(int(to, 16).to_bytes(4, sys.byteorder))
            links.setdefault(f"{address}/{int(mask, 16).bit_count()}", link)
    return frozenset(subnet for subnet, link in links.items() if TUNNEL.fullmatch(link))


def why_not_free(address: str, port: int, *, shared: bool = False) -> str:
    """Return why this process could not listen there; "" where it could. ``shared``: beside HAProxy."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        with socket.socket(family) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, shared)
            probe.bind((address, port))
    except OSError as error:
        return os.strerror(error.errno or 0)
    return ""
