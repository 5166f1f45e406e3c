"""Two agents choose the path between their machines, each alone, on a model of the network."""

from base64 import b64encode
from dataclasses import dataclass, field, replace
from ipaddress import IPv4Address, IPv4Network

import pytest

from agent.decide import paths
from agent.decide.paths import FAULT_S, SETTLED_S, Counters, Path, Peer, Probe, Stage
from agent.decide.tunnel import MAIN, Setup, configuring, rerouting, wanted
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.instances import Tunnel

NAME, SUBNET = "sytn00001", IPv4Network("10.5.9.0/24")
KEYS = [b64encode(bytes([number]) * 32).decode() for number in range(10)]
DIRECT, TRYING, TUNNEL = Stage


def peer(number: int, **fields) -> Peer:
    usual = Peer(IPv4Network(f"10.5.{number}.0/24"), IPv4Address(f"10.0.0.{number}"), KEYS[number])
    return usual._replace(**fields)


def machine(number: int, **fields) -> ContainerInstance:
    usual = ContainerInstance(
        registered_resources=(),
        registered_at=number,
        host=f"m{number}",
        address=f"10.0.0.{number}",
        task_subnet=f"10.5.{number}.0/24",
        tunnel=Tunnel(public_key=KEYS[number]),
    )
    return replace(usual, **fields)


@dataclass
class Pair:
    """``direct``, ``udp``, ``tcp``: what the network lets through. ``pings``: what the firewalls do."""

    direct: bool = True
    udp: bool = True
    tcp: bool = True
    pings: bool = True
    now: float = 1.0
    handshake: int = 0
    received: int = 0
    ends: list[Path] = field(
        default_factory=lambda: [
            paths.first_path(peer(n), was_tunnelled=False, is_on_link=True) for n in (1, 2)
        ]
    )

    def run(self, seconds: float, agents: tuple[int, ...] = (0, 1)) -> set[Stage]:
        """Return every stage that an end was in."""
        stages = set()
        for _ in range(int(seconds)):
            self.now += 1
            has_session = self.udp and DIRECT not in self.stages
            self.handshake = (self.handshake or int(self.now)) if has_session else 0
            self.received += has_session
            counters = Counters(self.handshake, self.received)
            in_tunnel = self.stages.count(TUNNEL)
            is_answered = self.pings and {0: self.direct, 1: False, 2: has_session}[in_tunnel]
            for end in agents:
                if paths.due({"other": self.ends[end]}, dict.fromkeys(KEYS, counters), self.now):
                    self.ends[end] = paths.after(
                        self.ends[end], Probe(is_answered, self.tcp, counters), self.now
                    )
            stages.update(self.stages)
        return stages

    @property
    def stages(self) -> list[Stage]:
        return [end.stage for end in self.ends]

    @property
    def faults(self) -> list[bool]:
        return [end.is_faulty(self.now) for end in self.ends]


def test_direct_routes_that_work_are_kept() -> None:
    assert Pair().run(300) == {DIRECT}


@pytest.mark.parametrize("at_first", [True, False])
def test_both_ends_move_to_the_tunnel_when_direct_routes_fail(at_first: bool) -> None:
    pair = Pair()
    pair.run(0 if at_first else 100)
    pair.direct = False
    pair.run(6 if at_first else SETTLED_S + 6)
    assert pair.stages == [TUNNEL, TUNNEL] and pair.run(300) == {TUNNEL} and not any(pair.faults)


@pytest.mark.parametrize("seconds", [3, 10, 31, 47, 200])
def test_a_partition_changes_no_route_and_gives_no_warning(seconds: int) -> None:
    pair = Pair(direct=False, udp=False, tcp=False)
    assert TUNNEL not in pair.run(seconds) and not any(pair.faults)
    pair.direct = pair.udp = pair.tcp = True
    assert TUNNEL not in pair.run(100) and pair.stages == [DIRECT, DIRECT]


def test_a_route_does_not_move_while_the_other_agent_is_down() -> None:
    assert TUNNEL not in Pair(direct=False, tcp=False).run(300, agents=(0,))


def test_an_end_that_rebooted_follows_the_other_into_the_tunnel() -> None:
    pair = Pair()
    pair.ends[0] = replace(pair.ends[0], stage=TUNNEL)
    pair.run(10)
    assert pair.stages == [TUNNEL, TUNNEL]


def test_a_pair_without_any_path_is_reported_until_it_has_one() -> None:
    pair = Pair(direct=False, udp=False)
    pair.run(FAULT_S - 1)
    assert not any(pair.faults)
    pair.run(2)
    assert all(pair.faults)
    pair.udp = True
    pair.run(10)
    assert pair.stages == [TUNNEL, TUNNEL] and not any(pair.faults)


def test_a_tunnel_that_drops_pings_is_not_reported() -> None:
    pair = Pair(direct=False, pings=False)
    pair.run(10)
    assert pair.run(300) == {TUNNEL} and not any(pair.faults)


@pytest.mark.parametrize(("is_required", "stage"), [(False, DIRECT), (True, TUNNEL)])
def test_a_broken_tunnel_is_left_for_direct_routes_unless_it_is_required(
    is_required: bool, stage: Stage
) -> None:
    pair = Pair(udp=False, ends=[Path(peer(n, is_required=is_required), TUNNEL) for n in (1, 2)])
    pair.run(100)
    assert pair.stages == [stage, stage] and pair.faults == [is_required] * 2


@pytest.mark.parametrize(
    ("key", "was_tunnelled", "is_on_link", "stage"),
    [(KEYS[1], True, True, TUNNEL), (KEYS[1], False, False, TRYING), ("", True, False, DIRECT)],
)
def test_a_new_agent_keeps_a_tunnel_and_tries_one_beyond_a_router(
    key: str, was_tunnelled: bool, is_on_link: bool, stage: Stage
) -> None:
    assert (
        paths.first_path(peer(1, key=key), was_tunnelled=was_tunnelled, is_on_link=is_on_link).stage is stage
    )


def test_one_lost_ping_changes_no_stage() -> None:
    assert paths.after(Path(peer(1), DIRECT), Probe(False), 0).stage is DIRECT
    # Pings from before the handshake were lost to a partition, which has just ended.
    assert paths.after(Path(peer(1), TRYING, misses=9), Probe(False, True, Counters(5)), 0).stage is TRYING


@pytest.mark.parametrize(("is_running", "pause_s"), [(True, paths.FAILING_S), (False, SETTLED_S)])
def test_a_silent_machine_is_probed_rarely_and_needs_a_key_for_a_tunnel(
    is_running: bool, pause_s: float
) -> None:
    path = paths.after(Path(peer(1, key=""), DIRECT, misses=9), Probe(False, is_running), 0)
    assert (path.stage, path.due) == (DIRECT, pause_s)


def test_only_an_awaited_handshake_brings_a_probe_forward() -> None:
    awaiting = Path(peer(1), TRYING, due=9)
    others = {"has one": replace(awaiting, has_handshake=True), "moved": replace(awaiting, stage=TUNNEL)}
    assert paths.due({"awaiting": awaiting, **others}, {KEYS[1]: Counters(5)}, 0) == ["awaiting"]
    assert not paths.due({"awaiting": awaiting}, {}, 0)


def test_only_a_valid_key_of_its_first_owner_makes_a_peer() -> None:
    machines = {
        "own": machine(1),
        "good": machine(2),
        "a-copy": machine(3, tunnel=Tunnel(public_key=KEYS[2])),
        "of-ours": machine(4, tunnel=Tunnel(public_key=KEYS[1])),
        "invalid": machine(5, tunnel=Tunnel(public_key="remove")),
        "old": machine(6, tunnel=None),
        "removed": machine(7, status=InstanceStatus.INACTIVE),
        "beside": machine(8, address="10.0.0.1"),
        "within its subnet": machine(9, address="10.5.9.9"),
    }
    peers = paths.peers_of(machines, "own", Tunnel(public_key=KEYS[1]))
    keyless = dict.fromkeys(("a-copy", "of-ours", "invalid", "old"), "")
    assert {name: each.key for name, each in peers.items()} == {"good": KEYS[2], **keyless}
    assert not paths.peers_of(machines, "own", Tunnel())["good"].key


@pytest.mark.parametrize("theirs", [None, Tunnel(why_not="no"), Tunnel(public_key=KEYS[2])])
def test_always_allows_no_direct_route_even_without_a_tunnel(theirs: Tunnel | None) -> None:
    own = Tunnel(public_key=KEYS[1], is_required=True)
    machines = {"1": machine(1, tunnel=own), "2": machine(2, tunnel=theirs)}
    for name, tunnel in (("1", own), ("2", theirs or Tunnel())):
        [other] = paths.peers_of(machines, name, tunnel).values()
        setup = setup_of(paths.first_path(other, was_tunnelled=False, is_on_link=True))
        assert any(route.is_backstop and route.to == other.subnet for route in setup.routes)


@pytest.mark.parametrize(
    ("own", "theirs", "cause"),
    [
        (Tunnel(public_key=KEYS[1]), None, "has not registered a tunnel"),
        (Tunnel(why_not="`wg` is missing"), Tunnel(), "and here `wg` is missing"),
        (Tunnel(public_key=KEYS[1]), Tunnel(why_not="it is off"), "and there it is off"),
        (Tunnel(public_key=KEYS[1]), Tunnel(public_key=KEYS[1]), "both have one key"),
        (Tunnel(public_key=KEYS[1]), Tunnel(public_key=KEYS[2]), "allow UDP port 7703"),
    ],
)
def test_a_warning_names_machines_and_the_cure(own: Tunnel, theirs: Tunnel | None, cause: str) -> None:
    machines = {str(number): machine(number, tunnel=theirs) for number in range(2, 7)}
    warning = paths.warning(machines, own, machines)
    assert "m2 (10.0.0.2), m3 (10.0.0.3), m4 (10.0.0.4) and 2 more" in warning and cause in warning
    assert "on m2 (10.0.0.2): " in paths.warning(machines, own, ["2"])
    assert not paths.warning(machines, own, [])


def setup_of(*all_paths: Path) -> Setup:
    return wanted(NAME, "10.0.0.9", KEYS[9], 1400, all_paths)


def test_trying_makes_a_peer_but_no_route() -> None:
    assert setup_of(Path(peer(1), DIRECT)) == Setup()
    setup = setup_of(Path(peer(1), TRYING))
    assert setup.peers == {KEYS[1]: {"10.5.1.0/24", "10.0.0.1/32"}} and not setup.routes
    assert setup.device is not None and setup.device.mtu == 1340


def test_an_address_belongs_to_the_instance_that_answers() -> None:
    stale, again = Path(peer(1), TUNNEL, misses=9), Path(peer(2, address=peer(1).address), TUNNEL)
    assert setup_of(stale, again).peers == {KEYS[1]: {"10.5.1.0/24"}, KEYS[2]: {"10.5.2.0/24", "10.0.0.1/32"}}
    claims_it = setup_of(Path(peer(1), DIRECT), again)
    assert {route.table for route in claims_it.routes} == {MAIN}


def test_a_required_tunnel_without_a_key_has_only_backstops() -> None:
    setup = setup_of(Path(peer(1, key=""), TUNNEL))
    assert setup.device is None and all(route.is_backstop for route in setup.routes)
    assert setup.tunnelled == {peer(1).subnet}


def test_a_tunnel_is_set_up_with_its_backstops_first_and_removed_whole() -> None:
    setup = setup_of(Path(peer(1), TUNNEL))
    key, address, link, _ = (" ".join(command) for command in configuring(NAME, setup, Setup()))
    assert "private-key /dev/stdin" in key and "add 10.0.0.9/32" in address and "mtu 1340 up" in link
    added = list(rerouting(NAME, setup, Setup()))
    assert [line.partition(" table")[0] for line in added[:-1]] == [
        "route replace unreachable 10.0.0.1/32",
        "route replace unreachable 10.5.1.0/24",
        f"route replace 10.0.0.1/32 dev {NAME}w via 10.0.0.1 onlink",
        f"route replace 10.5.1.0/24 dev {NAME}w via 10.0.0.1 onlink",
    ]
    assert added[-1].startswith("rule add from 0.0.0.0/0 fwmark ")
    undone = [line.replace(" replace ", " del ").replace(" add ", " del ") for line in added]
    assert list(rerouting(NAME, Setup(), setup)) == undone


def test_only_differences_are_applied() -> None:
    setup = setup_of(Path(peer(1), TUNNEL))
    assert not [*configuring(NAME, setup, setup), *rerouting(NAME, setup, setup)]
    moved = setup_of(Path(peer(1, address=IPv4Address("10.0.0.7")), TUNNEL))
    assert "10.0.0.7:7703" in next(configuring(NAME, moved, setup))
    [line] = [line for line in rerouting(NAME, moved, setup) if "10.5.1.0/24" in line]
    assert line.startswith("route replace") and "via 10.0.0.7" in line
