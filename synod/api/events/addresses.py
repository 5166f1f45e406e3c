"""Restricts the addresses that a webhook may connect to. PURE.

An operator or an administrator gives the URL, but whoever runs its DNS zone gives the address. So each
connection is made to an address that was checked here, and never to a name.
"""

import re
from collections.abc import Collection, Sequence
from ipaddress import IPv6Address, ip_address, ip_network
from urllib.parse import urlsplit

URL_CHARACTERS_MAX = 2_048

_URL = re.compile(r"https?://(?:[A-Za-z0-9._-]{1,253}|\[[0-9A-Fa-f:.]+\])(?::[0-9]{1,5})?(?:[/?][!\"$-~]*)?")
_NEVER = tuple(
    map(
        ip_network,
        (
            *("0.0.0.0/8", "::/128", "224.0.0.0/3", "ff00::/8"),  # not one host
            *("169.254.0.0/16", "fe80::/10"),  # link-local: metadata and credentials of tasks and clouds
            *("fd00:ec2::/32", "100.100.100.200/32", "168.63.129.16/32"),  # the same, in other clouds
        ),
    )
)
_PUBLIC_V6 = ip_network("2000::/3")
_NOT_PUBLIC = tuple(map(ip_network, ("2002::/16", "2001::/23", "192.0.0.0/24")))
"""Tunnels to any IPv4 address, and what only newer versions of Python know to be reserved."""


def origin_of(url: str) -> str:
    """Return the scheme, host and port of a webhook's URL. Raises ``ValueError``."""
    if len(url) > URL_CHARACTERS_MAX or not _URL.fullmatch(url):
        raise ValueError(
            "expected a URL such as https://chat.example.com/hook, without a user, a fragment or spaces,"
            f" of at most {URL_CHARACTERS_MAX} ASCII characters"
        )
    parts = urlsplit(url)
    if parts.port == 0:
        raise ValueError("0 is not a port")
    return f"{parts.scheme}://{parts.netloc}"


def literal_refusal(url: str, networks: Sequence[str]) -> str:
    """Return the ``refusal`` of a URL whose host is an address. A name is checked for each request."""
    host = urlsplit(url).hostname or ""
    try:
        return refusal("127.0.0.1" if host == "localhost" else host, networks)
    except ValueError:
        return ""


def refusal(address: str, networks: Sequence[str] = (), own: Collection[str] = ()) -> str:
    """Return why nothing is sent to an IP address; empty if it is allowed.

    ``networks``: what the operator allowed besides public addresses. ``own``: the addresses of the cluster's
    machines, which may be public. Raises ``ValueError`` if it is no address.
    """
    ip = ip_address(address)
    if isinstance(ip, IPv6Address):
        ip = ip.ipv4_mapped or ip
    if any(ip in network for network in _NEVER):
        return f"{ip} is a link-local, metadata or reserved address"
    if any(ip in ip_network(network) for network in networks):
        return ""
    is_public = ip.is_global and (ip.version == 4 or ip in _PUBLIC_V6)
    if not is_public or any(ip in network for network in _NOT_PUBLIC) or str(ip) in own:
        return f"{ip} is private or the cluster's own, and outside the webhook's --network ranges"
    return ""
