"""The agent's nftables tables that fit tasks' host ports to the machine's firewall. PURE.

They act before any NAT, so they hold whichever firewall backend Docker uses, for processes, and for IPv6.
"""

from collections.abc import Collection, Iterable, Iterator
from ipaddress import IPv4Network, collapse_addresses

from agent.decide.network import OWN_SOURCE, tunnel_of

BALANCED, PROXIED = "balanced", "proxied"
"""What follows the agent's name in the names of the tables."""


def balanced_rules(name: str, ports: Collection[int]) -> list[str]:
    """Return the body of the table ``BALANCED``, for the TCP ports to which balancers send.

    From the tunnel, they then pass an ``INPUT`` chain whose rules name the machine's link.
    """
    if not ports:
        return []
    mark = f"meta mark set meta mark | {OWN_SOURCE}"
    rule = f'iifname "{tunnel_of(name)}" fib daddr type local tcp dport {_set(ports)} {mark}'
    return ["type filter hook prerouting priority -150", rule]


def proxied_rules(name: str, ports: Iterable[tuple[str, int]], peers: Iterable[IPv4Network]) -> list[str]:
    """Return the body of the table ``PROXIED``, which keeps outsiders from Docker's DNAT in another table.

    Only a connection's first translation counts, and this one changes nothing. So the packets go on to
    Docker's proxy, if the firewall admits them. ``ports``: each with its protocol.
    """
    if not (elements := [f"{protocol} . {port}" for protocol, port in ports]):
        return []
    return [
        "type nat hook prerouting priority -101",
        *_insiders(name, peers),
        f"meta l4proto . th dport {_set(elements)} fib daddr type local dnat ip to ip daddr",
    ]


def table_script(table: str, rules: list[str]) -> str:
    """Return a script for ``nft -f`` that replaces a table at once. Without rules it is deleted."""
    body = (f"table inet {table} {{", "chain ports {", *rules, "}", "}") if rules else ()
    return "\n".join((f"table inet {table}", f"delete table inet {table}", *body, ""))


def _insiders(name: str, peers: Iterable[IPv4Network]) -> Iterator[str]:
    yield f'iifname "{name}*" accept'
    if ranges := list(collapse_addresses(peers)):
        yield f"ip saddr {_set(ranges)} accept"


def _set(elements: Iterable[object]) -> str:
    return f"{{ {', '.join(sorted(map(str, elements)))} }}"
