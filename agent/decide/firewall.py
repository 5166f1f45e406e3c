"""Finds other programs' firewall rules that cut tasks off. PURE.

In nftables a packet passes every table, and a drop in any of them is final: the agent's own ACCEPT rules
cannot overrule firewalld's table, or that of ``/etc/nftables.conf``. The agent does not edit those. It
follows the packets that tasks depend on through them, and reports the chains that drop any.
"""

from collections.abc import Collection, Iterator
from dataclasses import field
from ipaddress import IPv4Network
from typing import Any

from agent.decide.network import OF_ENGINE, PREFIX
from agent.decide.ruleset import Packet, Ruleset
from agent.decide.subnets import UNTOLD
from journal.util.lazy import dataclass

EFFECTS = {
    "forward": "tasks cannot reach other machines, or be reached from them",
    "input": "tasks cannot reach this machine's DNS server, metadata endpoint and Service Connect aliases",
}
RESOLVERS, DNS_PORT = IPv4Network("240.53.0.0/16"), 53
"""Where ``agent.dns.listening`` serves containers."""
REPAIRED = {("ip", "filter", "INPUT"), ("ip", "filter", "FORWARD")}
"""The chains of iptables, in which the agent and Docker put their own rules."""
ZONE = "synod"


@dataclass(frozen=True, slots=True, order=True)
class Block:
    """A base chain that drops tasks' packets."""

    family: str
    table: str
    chain: str
    hook: str
    stops_names: bool = field(default=False, compare=False)
    """No query can reach the agent's DNS server. Other packets may have a rule that allows some."""
    is_certain: bool = field(default=False, compare=False)
    """False: a rule that is not understood may let the packets pass."""

    def describe(self, bridge: str) -> str:
        chain = f"{self.family} {self.table} {self.chain}"
        return f"the firewall's chain {chain} drops packets of {bridge}: {EFFECTS[self.hook]}"

    def remedy(self, bridge: str) -> str:
        """Return a shell command. ``bridge`` may end in ``*``."""
        if self.table == "firewalld":
            # A zone's target covers what comes from it. Forwarding into it needs a policy.
            policy = f"--policy=to-{ZONE}"
            changes = (
                f"--new-zone={ZONE}",
                f"--zone={ZONE} --set-target=ACCEPT",
                f"--zone={ZONE} --change-interface={bridge.replace('*', '+')}",
                f"--new-policy=to-{ZONE}",
                f"{policy} --set-target=ACCEPT",
                f"{policy} --add-ingress-zone=ANY",
                f"{policy} --add-egress-zone={ZONE}",
            )
            return "".join(f"firewall-cmd --permanent {each}; " for each in changes) + "firewall-cmd --reload"
        ways = ("iifname", "oifname") if self.hook == "forward" else ("iifname",)
        where = f"{self.family} {self.table} {self.chain}"
        commands = "; ".join(f"nft insert rule {where} {way} '\"{bridge}\"' accept" for way in ways)
        return f"{commands}  # to outlast a reboot, add the same to /etc/nftables.conf"


def pattern_of(bridge: str) -> str:
    """Return what a rule should name, so that it covers the bridges of that kind that come later."""
    return next((f"{prefix}*" for prefix in (PREFIX, OF_ENGINE) if bridge.startswith(prefix)), bridge)


def blocks(
    ruleset: Any,
    bridge: str,
    subnet: IPv4Network,
    hooks: Collection[str] = EFFECTS,
    uplink: str | None = None,
) -> set[Block]:
    """Return the chains at ``hooks`` that drop the tasks' packets. ``ruleset``: ``nft -j list ruleset``.

    ``uplink``: the link to the other machines, if it is known.
    """
    # What an agent's own chains drop is meant: they keep projects apart.
    rules, found = Ruleset(ruleset, without=(PREFIX,)), set()
    for hook, packet in _packets(bridge, subnet, uplink):
        for chain, is_certain in rules.drops(hook, packet) if hook in hooks else ():
            if chain not in REPAIRED:
                found.add(Block(*chain, hook, is_certain and packet.port == DNS_PORT, is_certain))
    return found


def complaints(found: Collection[tuple[str, Block]], bridges: Collection[str]) -> tuple[str, str]:
    """Return why an agent with a DNS server is not ready, and its warning. ``bridges``: all its patterns.

    A bridge that is blocked may well be unused, so the agent takes tasks while any other can resolve names.
    """
    certain = [(bridge, block) for bridge, block in found if block.is_certain]
    if not certain:
        return "", ""
    bridge, block = max(certain, key=lambda each: each[1].stops_names)
    why = f"{block.describe(bridge)}; `synod doctor` there shows how to open it"
    return why if {bridge for bridge, block in certain if block.stops_names} >= {*bridges} else "", why


def drops_outsiders(ruleset: Any, uplink: str | None) -> bool:
    """Say whether the machine's own ports are closed by default."""
    return any(Ruleset(ruleset).drops("input", Packet(from_link=uplink)))


def _packets(bridge: str, subnet: IPv4Network, uplink: str | None) -> Iterator[tuple[str, Packet]]:
    """The query comes first, because a set keeps the first of equal blocks."""
    yield (
        "input",
        Packet(from_link=bridge, source=subnet, destination=RESOLVERS, protocol="udp", port=DNS_PORT),
    )
    yield "input", Packet(from_link=bridge, source=subnet)
    yield "forward", Packet(from_link=bridge, to_link=uplink, source=subnet)
    if not bridge.startswith(PREFIX):  # Docker's are reached by their published ports
        yield "forward", Packet(from_link=uplink, to_link=bridge, destination=subnet, is_translated=True)
    elif not subnet.subnet_of(UNTOLD.within):
        yield "forward", Packet(from_link=uplink, to_link=bridge, destination=subnet)
