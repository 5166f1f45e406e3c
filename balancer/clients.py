"""Client allowlists for each port, as HAProxy pattern files. They change without a reload. PURE."""

from collections.abc import Iterable, Iterator
from ipaddress import IPv6Network

from balancer.wanted import AliasPort, Wanted
from cluster.kinds import digest
from cluster.records import Listener

FOLDER = "clients"
_MAPPED = IPv6Network("::ffff:0:0/96")


def listener_file(listener: Listener) -> str:
    """A port's next load balancer has another file: until the reload, the port leads to the old targets."""
    return f"{FOLDER}/port-{listener.port}-{digest(listener.balancer)[:16]}"


def alias_file(alias: AliasPort) -> str:
    return f"{FOLDER}/{alias.group}"


def client_files(wanted: Wanted) -> dict[str, frozenset[str]]:
    """Return the ranges and addresses of each file."""
    files = {
        listener_file(it): wanted.clients[it.port] for it in wanted.listeners if it.port in wanted.clients
    }
    return files | {alias_file(alias): alias.clients for alias in wanted.aliases}


def patterns(ranges: Iterable[str]) -> Iterator[str]:
    """Yield all as IPv6. Otherwise HAProxy finds 2002:a00:1:: in 10.0.0.0/8, and all of IPv4 in ::/0."""
    for each in ranges:
        if ":" not in each:
            address, _, bits = each.partition("/")
            yield f"::ffff:{address}/{_MAPPED.prefixlen + int(bits or 32)}"
        elif not (network := IPv6Network(each)).overlaps(_MAPPED):
            yield each
        elif network.supernet_of(_MAPPED):
            yield from map(str, network.address_exclude(_MAPPED))
