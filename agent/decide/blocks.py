"""Containers' networks on machines that route to each other. PURE.

There a container has one address, in a *block*: a part of its machine's task subnet for all containers with
the same set of networks. So a packet's or a query's source says which networks it comes from, whichever of
them it is meant for, and the firewall needs a rule for each pair of blocks, not of containers.
"""

from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Network

from cluster.state.names import NameTable
from journal.util.lazy import dataclass

BITS = 26
"""61 containers."""

Pair = tuple[IPv4Network, IPv4Network]
"""A block that may open connections, and one of this machine that takes them."""


@dataclass(frozen=True, slots=True)
class Block:
    subnet: IPv4Network
    networks: frozenset[str]
    has_resolvers: bool = False
    """Its containers name ``dnsServers``, which answer for all other names."""
    is_cut_off: bool = False
    """All of its networks are internal."""


def has_room(subnet: str) -> bool:
    """Say whether a task subnet has blocks. Its first part is the gateway's."""
    return bool(subnet) and IPv4Network(subnet).prefixlen < BITS


def free_blocks(subnet: IPv4Network, used: Collection[IPv4Address]) -> list[IPv4Network]:
    """Return the blocks without any of these addresses, the last one first."""
    taken = {_block_of(each) for each in (subnet[1], *used)}
    return [it for it in reversed(list(subnet.subnets(new_prefix=BITS))) if it not in taken]


def share_refusal(team: str, held: int, free: int) -> str | None:
    """Return why a tenant gets no more of a machine's address blocks; None if it does. "": the operator.

    It never holds more than it leaves, so one takes half at most, and the next one half of the rest.
    """
    if not team or held < free:
        return None
    return f"team {team} has its share of this machine's address blocks: it holds {held}, and {free} are free"


def admitted(own: Iterable[Block], names: NameTable, cluster: str) -> frozenset[Pair]:
    """Return who may connect to this machine's blocks: the blocks, anywhere, with a network in common."""
    own = list(own)
    pairs = {
        (other.subnet, block.subnet) for block in own for other in own if other.networks & block.networks
    }
    for block in own:
        members = (it for network in block.networks for it in names.members(cluster, network))
        pairs.update((_block_of(IPv4Address(it.address)), block.subnet) for it in members if it.address)
    return frozenset(pairs)


def _block_of(address: IPv4Address) -> IPv4Network:
    return IPv4Network((address, BITS), strict=False)
