"""Loopback addresses. PURE."""

from ipaddress import IPv4Address, IPv6Address, ip_address

from journal.util.endpoints import host_of


def ip_of(host: str) -> IPv4Address | IPv6Address:
    """Parse a socket's IP address; an IPv4-mapped one becomes IPv4. Raises ``ValueError``."""
    ip = ip_address(host.partition("%")[0])
    return getattr(ip, "ipv4_mapped", None) or ip


def is_loopback(address: str) -> bool:
    """Return whether ``IP:port`` is a loopback address. False for an empty string."""
    return bool(address) and ip_of(host_of(address)).is_loopback
