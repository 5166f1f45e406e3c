"""Prevents a task from spoofing another's source address, since security groups match by address. PURE.

The check is a classic BPF program on the machine's end of the task's link. Unlike a firewall rule it also
sees ARP, survives a reload of the firewall, and ends with the link.
"""

from collections.abc import Iterator
from ipaddress import IPv4Address

_WORD, _HALF, _EQUALS, _RETURN = 0x20, 0x28, 0x15, 0x06
_IPV4, _ARP, _IPV6 = 0x0800, 0x0806, 0x86DD
_CONTINUE, _DROP = 0xFFFFFFFF, 2


def pinning(link: str, address: IPv4Address, mac: str) -> Iterator[tuple[str, ...]]:
    """Yield the commands after which a link takes frames only from these addresses."""
    hardware = int(mac.replace(":", ""), 16)
    # (operation, instructions to skip if equal, to skip if not, operand)
    program = (
        (_WORD, 0, 0, 6),  # the frame's source
        (_EQUALS, 0, 11, hardware >> 16),
        (_HALF, 0, 0, 10),
        (_EQUALS, 0, 9, hardware & 0xFFFF),
        (_HALF, 0, 0, 12),  # its type
        (_EQUALS, 6, 0, _IPV6),  # which no group admits
        (_EQUALS, 0, 2, _IPV4),
        (_WORD, 0, 0, 26),  # the packet's source
        (_EQUALS, 3, 4, int(address)),
        (_EQUALS, 0, 3, _ARP),
        (_WORD, 0, 0, 28),  # the sender's address
        (_EQUALS, 0, 1, int(address)),
        (_RETURN, 0, 0, _CONTINUE),
        (_RETURN, 0, 0, _DROP),
    )
    code = ",".join((str(len(program)), *(" ".join(map(str, each)) for each in program)))
    yield ("tc", "qdisc", "add", "dev", link, "clsact")
    yield ("tc", "filter", "add", "dev", link, "ingress", "bpf", "da", "bytecode", code)
