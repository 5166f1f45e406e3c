"""Chooses between direct routing and WireGuard for the tasks of each pair of machines. PURE.

Each agent pings the others' gateways from its own, as a task's packets would go. If that fails it *tries* the
tunnel: it makes the other machine a WireGuard peer, but leaves the route alone. Only a handshake moves the
route, and that takes both ends. So they agree without a message, a machine that is down changes no route,
and nothing is given up for a tunnel that does not work. If one end has moved, the other's pings fail, and it
follows.

Nothing is written to the journal for a pair of machines. One that has no path gives a warning, and both stay
ready: most of their tasks may not need each other, and one new machine must not stop all others.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import replace
from enum import StrEnum
from ipaddress import IPv4Address, IPv4Network
from typing import NamedTuple

from agent.decide.subnets import ways
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.instances import Tunnel
from journal.util.lazy import dataclass

AUTO, ALWAYS, OFF = MODES = ("auto", "always", "off")
"""The values of ``--wireguard``."""
PORT = 7703
"""WireGuard's, UDP."""
MISSES_MAX = 2
"""Unanswered probes in a row before the tunnel is tried, and again after its handshake."""
QUICK_S, FAILING_S, SETTLED_S = 1.0, 5.0, 30.0
"""Between probes: while a path is chosen, while a running machine does not answer, and otherwise."""
FAULT_S = 20.0
"""How long a running machine may be unreachable before that is reported. WireGuard recovers within 15 s."""
PROBES_MAX = 64
"""Machines that are probed at once."""
NAMED_MAX = 3
"""Causes that a warning names, and machines for each."""
REASON_CHARACTERS_MAX = 200
CUT_OFF = "its tasks cannot reach those on"
_KEY = re.compile(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")


class Stage(StrEnum):
    DIRECT = "direct"
    TRYING = "trying"
    TUNNEL = "tunnel"


class Peer(NamedTuple):
    """Another machine. If any of this changes, its path is chosen again."""

    subnet: IPv4Network
    address: IPv4Address
    key: str = ""
    """Its public key; "" unless both ends can have a tunnel."""
    is_required: bool = False
    """One end allows no direct route, even if there can be no tunnel."""

    @property
    def gateway(self) -> IPv4Address:
        return self.subnet[1]


class Counters(NamedTuple):
    """What WireGuard says of a peer."""

    handshake: int = 0
    """The time of the latest; 0: none."""
    received: int = 0


NO_COUNTERS = Counters()


class Probe(NamedTuple):
    is_answered: bool
    """By the way that the route goes."""
    is_running: bool = False
    """Its agent accepts connections. That is tried only if there was no answer."""
    counters: Counters = NO_COUNTERS
    """From before the probe."""


@dataclass(frozen=True, slots=True)
class Path:
    peer: Peer
    stage: Stage
    due: float = 0.0
    """Of the next probe."""
    misses: int = 0
    """Unanswered probes in a row, since the stage began or its handshake was seen."""
    counters: Counters = NO_COUNTERS
    has_handshake: bool = False
    """Since the tunnel is tried."""
    failing_since: float | None = None
    """Since when its agent runs, and its gateway does not answer."""

    def is_faulty(self, now: float) -> bool:
        return self.failing_since is not None and now - self.failing_since >= FAULT_S

    def is_new_handshake(self, counters: Counters) -> bool:
        is_awaited = self.stage is Stage.TRYING and not self.has_handshake
        return is_awaited and counters.handshake not in (0, self.counters.handshake)


def is_key(text: str) -> bool:
    return bool(_KEY.fullmatch(text))


def peers_of(machines: Mapping[str, ContainerInstance], instance: str, own: Tunnel) -> dict[str, Peer]:
    """Return the other machines by instance. Both ends of a pair get the same from their two records."""
    here, keys, peers = machines[instance], {own.public_key}, {}
    for name, record in sorted(machines.items(), key=lambda item: (item[1].registered_at, item[0])):
        if record.status is InstanceStatus.INACTIVE or record.address == here.address:
            continue
        for subnet, address in ways({name: record}, instance).items():
            theirs = record.tunnel or Tunnel()
            # WireGuard knows a peer by its key, so a copy would take the first owner's place.
            has_key = own.public_key and is_key(theirs.public_key) and theirs.public_key not in keys
            keys.add(theirs.public_key)
            is_required = own.is_required or theirs.is_required
            if address not in subnet:
                peers[name] = Peer(subnet, address, theirs.public_key if has_key else "", is_required)
    return peers


def first_path(peer: Peer, *, was_tunnelled: bool, is_on_link: bool) -> Path:
    """``was_tunnelled``: its route goes so. The other end's does too, so it stays while it works."""
    if peer.is_required or (peer.key and was_tunnelled):
        return Path(peer, Stage.TUNNEL)
    return Path(peer, Stage.TRYING if peer.key and not is_on_link else Stage.DIRECT)


def due(paths: Mapping[str, Path], counters: Mapping[str, Counters], now: float) -> list[str]:
    """Return the machines to probe now. ``counters``: by public key."""

    def time_of(name: str) -> float:
        path = paths[name]
        return 0.0 if path.is_new_handshake(counters.get(path.peer.key, NO_COUNTERS)) else path.due

    return sorted((name for name in paths if time_of(name) <= now), key=time_of)[:PROBES_MAX]


def after(path: Path, probe: Probe, now: float) -> Path:
    """Return a path as a probe leaves it."""
    peer, stage, counters = path.peer, path.stage, probe.counters
    # WireGuard acknowledges what it receives, even if a firewall behind it drops the ping.
    is_heard = stage is Stage.TUNNEL and counters.received not in (0, path.counters.received)
    if probe.is_answered or is_heard:
        stage = Stage.TUNNEL if stage is Stage.TUNNEL else Stage.DIRECT
        # On a common grid, so that one round probes many machines: each round runs programs.
        return Path(peer, stage, (now // SETTLED_S + 1) * SETTLED_S, counters=counters)
    failing_since = None
    if probe.is_running:
        failing_since = now if path.failing_since is None else path.failing_since
    is_new = path.is_new_handshake(counters)
    path = replace(
        path,
        misses=1 if is_new else path.misses + 1,
        counters=counters,
        has_handshake=path.has_handshake or is_new,
        failing_since=failing_since,
    )
    if stage is Stage.DIRECT and peer.key and path.misses >= MISSES_MAX:
        path = replace(path, stage=Stage.TRYING, misses=0)
    elif stage is Stage.TRYING and path.has_handshake and path.misses >= MISSES_MAX:
        path = Path(peer, Stage.TUNNEL, counters=counters)
    elif stage is Stage.TUNNEL and not peer.is_required and path.is_faulty(now):  # direct may work by now
        path = replace(path, stage=Stage.TRYING, misses=0)
    pause_s = QUICK_S if path.misses < MISSES_MAX else FAILING_S if probe.is_running else SETTLED_S
    return replace(path, due=now + pause_s)


def warning(machines: Mapping[str, ContainerInstance], own: Tunnel, faulty: Collection[str]) -> str:
    """Return which running machines are unreachable, with causes and cures; "" if none is."""
    by_cause: dict[str, list[str]] = {}
    for name in sorted(faulty):
        record = machines[name]
        by_cause.setdefault(_cause(own, record.tunnel), []).append(f"{record.host} ({record.address})")
    lines = []
    for cause, hosts in sorted(by_cause.items())[:NAMED_MAX]:
        more = f" and {len(hosts) - NAMED_MAX} more" if len(hosts) > NAMED_MAX else ""
        lines.append(f"{CUT_OFF} {', '.join(hosts[:NAMED_MAX])}{more}: {cause}")
    return "; ".join(lines)


def _cause(own: Tunnel, theirs: Tunnel | None) -> str:
    if theirs is None:
        return "that needs WireGuard, and the agent there has not registered a tunnel"
    if own.why_not:
        return f"that needs WireGuard, and here {own.why_not}"
    if theirs.why_not:
        return f"that needs WireGuard, and there {theirs.why_not[:REASON_CHARACTERS_MAX]}"
    if theirs.public_key == own.public_key:
        return "both have one key: delete wireguard.key in one agent's directory, and restart it"
    return f"WireGuard gets no answer: allow UDP port {PORT} between the machines, in both directions"
