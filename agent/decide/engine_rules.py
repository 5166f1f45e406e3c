"""The firewall rules that containers on Docker's bridges need, and that Docker does not keep. PURE.

Docker writes its rules when it starts and when it creates something, and never looks at them again. So:

* **Its own rules are restored after a flush**, as they were last seen. Copying them suits every version and
  configuration of Docker, which also recognizes the copies and deletes them in due course.
* **Published ports have rules of the agent's as well**, behind Docker's. They apply after a flush, and while
  a restarting Docker has removed its own.
* **Containers reach the agent** even if ``INPUT`` drops by default.
* **Dynamic ports obey the machine's firewall.** DNAT takes packets past ``INPUT``. So only the cluster's own
  are translated; others are for Docker's proxy, if the firewall admits them.

Rules are lines as ``iptables -S`` writes them, and changes are scripts for ``iptables-restore --noflush``.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Set
from dataclasses import field
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, ip_address
from typing import NamedTuple

from agent.decide.model import ContainerState
from agent.decide.network import OF_ENGINE
from cluster.records import ContainerDefinition
from journal.util.lazy import dataclass

Rules = Mapping[str, Sequence[str]]
"""By table."""

TO_MACHINE = "-m addrtype --dst-type LOCAL"
USER_JUMP = "-A FORWARD -j DOCKER-USER"
_IS_ANCHOR = re.compile(r"-N DOCKER\S*|-A (?!DOCKER)\S+ (.* )?-j DOCKER\S*")
_IS_OF_BRIDGE = re.compile(
    r"-A FORWARD (-o \S+ -m conntrack --ctstate RELATED,ESTABLISHED|-i \S+ (! )?-o \S+) -j (ACCEPT|DROP)"
    r"|-A POSTROUTING (-s \S+ ! -o \S+|-o \S+ -m addrtype --src-type LOCAL) -j (MASQUERADE|SNAT .*)"
)
_DROPS_INPUT = re.compile(r"-P INPUT DROP|-A INPUT -j (DROP|REJECT.*)")


class Bridge(NamedTuple):
    """One of Docker's networks."""

    name: str
    """Of its link."""
    address: IPv4Interface
    is_internal: bool = False


class Port(NamedTuple):
    """A published port. ``host_address``: "" for all."""

    protocol: str
    host_port: int
    host_address: str
    address: str
    port: int
    is_dynamic: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class Wanted:
    """What an agent's chains are made from."""

    name: str
    """As ``agent.decide.network.name_of`` returns it."""
    gateways: Mapping[str, str] = field(default_factory=dict)
    """By the machine's address, its gateway: balancers connect there to a port that has only the former."""
    default_bridge: str = ""
    bridges: tuple[str, ...] = ()
    """All of Docker's."""
    services: tuple[IPv4Network, ...] = ()
    """As in ``agent.decide.network.Network``."""
    metadata: tuple[tuple[str, int], ...] = ()
    ports: tuple[Port, ...] = ()
    peers: frozenset[IPv4Network] | None = None
    """Who reaches dynamic ports whatever the firewall says; None: everybody."""


# -- Docker's rules -------------------------------------------------------------------


def dockers_rules(present: Rules, bridges: Collection[str]) -> dict[str, list[str]]:
    """Return Docker's chains and rules, without those of single containers and those of the operator."""

    def is_dockers(line: str) -> bool:
        if "port " in line or not set(_links_in(line)) <= set(bridges):
            return False
        if line.startswith("-A DOCKER-USER "):
            return line == "-A DOCKER-USER -j RETURN"
        return line.startswith("-A DOCKER") or bool(
            _IS_ANCHOR.fullmatch(line) or _IS_OF_BRIDGE.fullmatch(line)
        )

    return {table: list(filter(is_dockers, lines)) for table, lines in present.items()}


def has_dockers_chains(rules: Rules) -> bool:
    return all("-N DOCKER" in rules.get(table, ()) for table in ("nat", "filter"))


def missing_anchors(remembered: Rules, present: Rules, default_bridge: str) -> set[tuple[str, str]]:
    """Return Docker's chains that are gone, and the jumps to them. Other bridges' may be gone with them."""
    return {
        (table, line)
        for table, lines in dockers_rules(remembered, [default_bridge]).items()
        for line in lines
        if _IS_ANCHOR.fullmatch(line) and line not in present.get(table, ())
    }


def was_flushed(missing: set[tuple[str, str]], missing_before: set[tuple[str, str]]) -> bool:
    """Docker moves a jump by deleting and inserting it, so a single one must be missing at two looks."""
    return len(missing) > 1 or bool(missing & missing_before)


def restoring(name: str, remembered: Rules, present: Rules) -> str:
    """Return the script that brings Docker's rules back, in their order. ``name``: the agent's."""
    changes: dict[str, list[str]] = {}
    for table, lines in remembered.items():
        there = present.get(table, ())
        if set(lines) <= set(there):
            continue
        rules = [line for line in lines if line.startswith("-A ")]
        forwarding = [line for line in rules if line.startswith("-A FORWARD ")]
        # ``mending`` puts the agent's jump back, in front of the chain in which Docker 28 drops by default.
        misplaced = [*rules, f"-A FORWARD -j {name}-pub"]
        changes[table] = [
            *(line for line in lines if line.startswith("-N ") and line not in there),
            *(_as("-D", line) for line in misplaced if line in there),
            *(_as("-I", line) for line in reversed(forwarding)),
            *(line for line in rules if line not in forwarding),
        ]
    return _script(changes)


def _links_in(line: str) -> list[str]:
    return re.findall(r" -[io] (\S+)", line)


# -- the agent's ----------------------------------------------------------------------


def ports_of(
    container: ContainerDefinition, state: ContainerState, bridges: Iterable[Bridge]
) -> Iterator[Port]:
    """Yield the ports that Docker publishes by DNAT: those on loopback are its proxy's."""
    subnets = [bridge.address.network for bridge in bridges if not bridge.is_internal]
    routable = (each for each in state.addresses if any(IPv4Address(each) in subnet for subnet in subnets))
    if (address := next(routable, None)) is None:
        return
    for binding in state.network_bindings:
        host = ip_address(binding.bind_ip or "0.0.0.0")
        if host.version == 4 and not host.is_loopback:
            host_address = "" if host.is_unspecified else str(host)
            for port, host_port in binding.pairs():
                dynamic = is_dynamic(container, binding.protocol, host_port)
                yield Port(str(binding.protocol), host_port, host_address, address, port, dynamic)


def is_dynamic(container: ContainerDefinition, protocol: str, host_port: int) -> bool:
    return not any((it.protocol, it.host_port) == (protocol, host_port) for it in container.port_mappings)


def drops_input(present: Rules) -> bool:
    """Say whether iptables has a firewall that drops by default, such as ufw's."""
    return any(map(_DROPS_INPUT.fullmatch, present.get("filter", ())))


def peers_in(name: str, present: Rules) -> frozenset[IPv4Network] | None:
    """Return ``Wanted.peers`` as it is in force."""
    rules = [line.split() for line in present.get("nat", ()) if line.startswith(f"-A {name}-dyn ")]
    return frozenset(IPv4Network(words[3]) for words in rules if words[2] == "-s") if rules else None


def mending(wanted: Wanted, present: Rules) -> str:
    """Return the script that makes an agent's chains as they should be. One without rules is removed."""
    changes: dict[str, list[str]] = {}
    for (table, chain, hooks), rules in _chains(wanted).items():
        there, script = present.get(table, ()), changes.setdefault(table, [])
        jumps, lines = [f"-A {hook} -j {chain}" for hook in hooks], [f"-A {chain} {rule}" for rule in rules]
        if not rules:
            script += [_as("-D", jump) for jump in jumps if jump in there]
            script += [f"-F {chain}", f"-X {chain}"] if f"-N {chain}" in there else []
            continue
        if lines != [line for line in there if line.startswith(f"-A {chain} ")]:
            script += [f"-F {chain}" if f"-N {chain}" in there else f"-N {chain}", *lines]
        for jump in jumps:
            script += _placing(jump, there, is_fallback=chain.endswith("-pub"))
    return _script(changes)


def _placing(jump: str, present: Sequence[str], *, is_fallback: bool) -> list[str]:
    """A fallback comes after Docker's DNAT, and after the operator's rules in DOCKER-USER."""
    _, hook, rest = jump.split(" ", 2)
    neighbours = [line for line in present if line.startswith(f"-A {hook} ")]
    if jump in neighbours:
        later = neighbours[neighbours.index(jump) :]
        is_early = is_fallback and hook != "FORWARD" and any(line.endswith("-j DOCKER") for line in later)
        return [_as("-D", jump), jump] if is_early else []
    if not is_fallback:
        return [_as("-I", jump)]
    return [f"-I {hook} {neighbours.index(USER_JUMP) + 2} {rest}" if USER_JUMP in neighbours else jump]


def may_wait(mended: Set[object], published: Set[object], *, guards_ports: bool, starting: int) -> bool:
    """Say whether a change of the published ports can be left until the starts under way are over.

    Each run of iptables holds up Docker's own. A new port works by Docker's rules meanwhile; but it must not
    stay open past a firewall (``guards_ports``), and the rules of a port that is gone must not linger.
    """
    return mended == published or (starting > 0 and mended <= published and not guards_ports)


def _chains(wanted: Wanted) -> dict[tuple[str, str, tuple[str, ...]], list[str]]:
    """Return the rules by table, chain, and the rules that lead to that."""
    name, ports = wanted.name, sorted(wanted.ports)
    links = (wanted.default_bridge, f"{OF_ENGINE}+", f"{name}b+") if wanted.default_bridge else ()
    services = [(f"-d {addresses}", "") for addresses in wanted.services]
    services += [(f"-d {host}/32", f" -p tcp -m tcp --dport {port}") for host, port in wanted.metadata]
    at_gateway = [
        it._replace(host_address=wanted.gateways[it.host_address])
        for it in ports
        if it.host_address in wanted.gateways
    ]
    translations = [
        f"{_match(port)} -j DNAT --to-destination {port.address}:{port.port}"
        for port in (*ports, *at_gateway)
    ]
    # Containers reach published ports by Docker's proxy.
    exceptions = [f"-i {bridge} -j RETURN" for bridge in sorted(wanted.bridges)]
    dynamic = [f"{_match(port)} -j ACCEPT" for port in ports if port.is_dynamic and wanted.peers is not None]
    peers = [f"-i {name}+ -j RETURN", *(f"-s {peer} -j RETURN" for peer in sorted(wanted.peers or ()))]
    return {
        ("filter", f"{name}-svc", ("INPUT",)): [
            f"{addresses} -i {link}{port} -j ACCEPT" for link in links for addresses, port in services
        ],
        ("filter", f"{name}-pub", ("FORWARD",)): [
            f"-p {port.protocol} -m conntrack --ctstate DNAT --ctreplsrc {port.address}"
            f" --ctorigdstport {port.host_port} -j ACCEPT"
            for port in ports
        ],
        ("nat", f"{name}-pub", (f"PREROUTING {TO_MACHINE}", f"OUTPUT ! -d 127.0.0.0/8 {TO_MACHINE}")): (
            translations and exceptions + translations
        ),
        ("nat", f"{name}-dyn", (f"PREROUTING {TO_MACHINE}",)): dynamic and peers + dynamic,
    }


def _match(port: Port) -> str:
    address = f"-d {port.host_address}/32 " if port.host_address else ""
    return f"{address}-p {port.protocol} -m {port.protocol} --dport {port.host_port}"


def _as(action: str, line: str) -> str:
    return action + line.removeprefix("-A")


def _script(changes: Mapping[str, Sequence[str]]) -> str:
    return "".join("\n".join((f"*{table}", *lines, "COMMIT\n")) for table, lines in changes.items() if lines)
