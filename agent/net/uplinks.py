"""The machine's own links: those that have routes, and are not made for containers."""

import fcntl
import re
import socket
import struct
import sys
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from agent.decide.network import MTU_DEFAULT, OF_ENGINE, PREFIX
from agent.decide.paths import PORT

ROUTES = Path("/proc/net/route")
_NOT_UPLINKS = re.compile(rf"{PREFIX}[0-9a-f]{{5}}|br-[0-9a-f]{{12}}|{OF_ENGINE}|docker|lo$|\*")
"""The last is what a route has that leads nowhere."""
_SIOCGIFMTU, _IP_MTU = 0x8921, 14
_REQUEST = struct.Struct("16si20x")


def uplinks() -> dict[str, list[IPv4Network]]:
    """Return them by name, each with the addresses that it reaches without a router."""
    links: dict[str, list[IPv4Network]] = {}
    with suppress(OSError):
        for row in ROUTES.read_text(errors="replace").splitlines()[1:]:
            link, to, gateway, _flags, _references, _uses, _metric, mask, *_ = row.split()
            if not _NOT_UPLINKS.match(link):
                neighbours = links.setdefault(link, [])
                if not int(gateway, 16):
                    address = int(to, 16).to_bytes(4, sys.byteorder)
                    neighbours.append(IPv4Network((address, int(mask, 16).bit_count()), strict=False))
    return links


def link_mtu(peers: Iterable[IPv4Address] = ()) -> int:
    """Return the smallest of their MTUs: a task's packets may leave by any of them.

    The routes to ``peers`` count too: policy routing, such as Tailscale's, uses links outside the main table.
    Jumbo frames are not used: they seldom pass a router, and tasks that run already could not take them.
    """
    sizes = [MTU_DEFAULT]
    for link in uplinks():
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as asked:  # it may be gone by now
            sizes.append(_REQUEST.unpack(fcntl.ioctl(asked, _SIOCGIFMTU, _REQUEST.pack(link.encode(), 0)))[1])
    for peer in peers:
        with suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as asked:  # nothing is sent
            asked.connect((str(peer), PORT))
            sizes.append(asked.getsockopt(socket.IPPROTO_IP, _IP_MTU))
    return min(sizes)


def neighbourhood() -> list[IPv4Network]:
    """Return the addresses that this machine reaches without a router."""
    return [network for networks in uplinks().values() for network in networks]
