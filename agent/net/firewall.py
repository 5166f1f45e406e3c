"""Reads the machine's nftables rules, for ``agent.decide.firewall``."""

import json
from collections.abc import Callable, Mapping
from ipaddress import IPv4Network

from agent.decide.firewall import Block, blocks, drops_outsiders, pattern_of
from agent.net.network import links, run
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True)
class Inspection:
    blocks: tuple[tuple[str, Block], ...] = ()
    """Each with the bridge that it blocks, as ``pattern_of`` names it."""
    drops_outsiders: bool = False
    bridges: frozenset[str] = frozenset()
    """The patterns of all that were judged."""


def inspect(
    is_bridge: Callable[[str], bool], address: str, expected: Mapping[str, IPv4Network] | None = None
) -> Inspection | None:
    """Return what the firewall does to tasks; None without nft, permission, or output that we can read.

    ``address``: the machine's, or "". ``expected``: bridges by pattern, to judge while there is none yet.
    """
    try:
        ruleset, present = json.loads(run("nft", "-j", "list", "ruleset")), links()
        addresses = [(name, each) for name, link in present.items() for each in link.addresses]
        uplink = next((name for name, each in addresses if str(each.ip) == address), None)
        bridges = {name: each.network for name, each in addresses if is_bridge(name)}
        patterns = set(map(pattern_of, bridges))
        bridges |= {
            pattern: subnet for pattern, subnet in (expected or {}).items() if pattern not in patterns
        }
        found = {
            (pattern_of(bridge), block)
            for bridge, subnet in bridges.items()
            for block in blocks(ruleset, bridge, subnet, uplink=uplink)
        }
        judged = frozenset(map(pattern_of, bridges))
        return Inspection(tuple(sorted(found)), drops_outsiders(ruleset, uplink), judged)
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        return None
