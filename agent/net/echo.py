"""Reachability probes of other machines. Their kernels respond, so no agent of any version is needed."""

import os
import socket
import struct
from collections.abc import Collection, Mapping
from contextlib import suppress
from ipaddress import IPv4Address

import trio

WAIT_S = 0.5
"""After each of the ``TRIES``. A late answer to an earlier one counts."""
TRIES = 2
_REPLY, _REQUEST = 0, 8
_IP_PKTINFO = 8
_NONCE_BYTES = 12


async def ping(source: str, targets: Collection[IPv4Address]) -> dict[IPv4Address, str]:
    """Return those that answer, each with the link that its answer came in on. Raises ``OSError``."""
    nonce, answers = os.urandom(_NONCE_BYTES), dict[IPv4Address, str]()
    request = struct.pack("!BxH", _REQUEST, _checksum(bytes((_REQUEST, 0)) + nonce)) + nonce
    with trio.socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as raw:
        raw.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
        await raw.bind((source, 0))
        for _ in range(TRIES):
            with trio.move_on_after(WAIT_S):
                for target in targets:
                    if target not in answers:
                        with suppress(OSError):  # there is no route
                            await raw.sendto(request, (str(target), 0))
                while len(answers) < len(targets):
                    packet, [(_, _, arrival)], _, _ = await raw.recvmsg(128, socket.CMSG_SPACE(12))
                    sender, reply = packet[12:16], packet[(packet[0] & 15) * 4 :]  # by the IP header
                    if reply[4:] == nonce and reply[0] == _REPLY and IPv4Address(sender) in targets:
                        answers[IPv4Address(sender)] = socket.if_indextoname(
                            *struct.unpack_from("i", arrival)
                        )
    return answers


async def knock(ports: Mapping[str, tuple[str, int]]) -> set[str]:
    """Return the names of those addresses and TCP ports that accept a connection."""
    accepting = set()

    async def connect(name: str) -> None:
        with suppress(OSError), trio.move_on_after(TRIES * WAIT_S), trio.socket.socket() as client:
            await client.connect(ports[name])
            accepting.add(name)

    async with trio.open_nursery() as nursery:
        for name in ports:
            nursery.start_soon(connect, name)
    return accepting


def _checksum(data: bytes) -> int:
    """The ones' complement of the ones' complement sum of its 16-bit words, which is a remainder."""
    return -int.from_bytes(data) % 0xFFFF
