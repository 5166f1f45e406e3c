"""What is restored of Docker's rules, and what the agent adds. ``enclosed/engine.py`` has the packets."""

from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network

from agent.decide.engine_rules import (
    TO_MACHINE,
    Bridge,
    Port,
    Wanted,
    dockers_rules,
    may_wait,
    mending,
    missing_anchors,
    peers_in,
    ports_of,
    restoring,
    was_flushed,
)
from agent.decide.model import ContainerState
from agent.decide.traffic import Traffic
from cluster.records import ContainerDefinition, NetworkBinding, PortMapping, SeenTargets

NAME = "sytn12345"
OF_NETWORK = ["-A FORWARD -o br-1 -j DOCKER", "-A FORWARD -i br-1 ! -o br-1 -j ACCEPT"]
DOCKERS = [
    "-N DOCKER",
    "-N DOCKER-USER",
    "-A FORWARD -j DOCKER-USER",
    "-A FORWARD -o docker0 -j DOCKER",
    "-A DOCKER ! -i docker0 -o docker0 -j DROP",
]
PORT = Port("tcp", 32768, "", "172.17.0.2", 80, is_dynamic=True)


def test_rules_of_containers_of_the_operator_and_of_deleted_networks_are_not_restored() -> None:
    others = [
        "-P FORWARD DROP",
        "-A FORWARD -s 10.0.0.0/8 -o docker0 -j ACCEPT",
        "-A DOCKER-USER -i docker0 -j DROP",
        "-A DOCKER -d 172.17.0.2/32 ! -i docker0 -o docker0 -p tcp -m tcp --dport 80 -j ACCEPT",
    ]
    present = {"filter": [*DOCKERS, *OF_NETWORK, *others]}
    assert dockers_rules(present, ["docker0", "br-1"]) == {"filter": [*DOCKERS, *OF_NETWORK]}
    assert dockers_rules(present, ["docker0"]) == {"filter": DOCKERS}


def test_a_network_that_is_being_deleted_is_no_flush() -> None:
    remembered = {"filter": [*DOCKERS, *OF_NETWORK]}

    def missing(present):
        return missing_anchors(remembered, {"filter": present}, "docker0")

    assert not missing(DOCKERS)
    assert was_flushed(missing(DOCKERS[:2]), set()), "iptables -F keeps the chains"
    assert not missing(DOCKERS[:-1]), "Docker changes its own chains"
    moved = missing([*DOCKERS[:2], *DOCKERS[3:]])
    assert not was_flushed(moved, set()) and was_flushed(moved, moved), (
        "Docker deletes a jump, and inserts it"
    )
    assert not restoring(NAME, remembered, remembered)


def in_force(wanted: Wanted) -> dict[str, list[str]]:
    """Return the rules of a machine that has only the agent's."""
    tables = (part.replace("-I ", "-A ").splitlines() for part in mending(wanted, {}).split("*")[1:])
    return {table: lines for table, *lines, _ in tables}


def test_chains_are_created_left_alone_refilled_and_removed() -> None:
    wanted = Wanted(name=NAME, bridges=("docker0",), ports=(PORT,))
    present = in_force(wanted)
    assert present["nat"][0] == f"-N {NAME}-pub" and present["nat"][2].startswith(f"-A {NAME}-pub -p tcp")
    assert not mending(wanted, present)
    moved = mending(replace(wanted, ports=(PORT._replace(host_address="10.0.0.1"),)), present).splitlines()
    assert moved[:2] == ["*nat", f"-F {NAME}-pub"] and "-d 10.0.0.1/32 -p tcp" in moved[3]
    assert mending(replace(wanted, ports=()), present).count(f"-X {NAME}-pub") == 2


def test_only_the_fallback_gives_way_to_a_docker_that_comes_back() -> None:
    wanted = Wanted(name=NAME, ports=(PORT,), peers=frozenset())
    present = in_force(wanted)
    present["filter"] += DOCKERS
    present["nat"].append(f"-A PREROUTING {TO_MACHINE} -j DOCKER")
    jump = f"PREROUTING {TO_MACHINE} -j {NAME}-pub"
    assert mending(wanted, present).splitlines() == ["*nat", f"-D {jump}", f"-A {jump}", "COMMIT"]


def test_containers_reach_the_agent_ahead_of_the_firewall() -> None:
    wanted = Wanted(name=NAME, services=(IPv4Network("240.53.0.0/16"),))
    assert not mending(wanted, {})
    script = mending(replace(wanted, default_bridge="docker0"), {})
    assert "-d 240.53.0.0/16 -i docker0 -j ACCEPT" in script and f"-I INPUT -j {NAME}-svc" in script


def test_published_ports_pass_after_the_operators_rules_and_before_dockers_drop() -> None:
    jump = f"-A FORWARD -j {NAME}-pub"
    script = restoring(NAME, {"filter": DOCKERS}, {"filter": ["-N DOCKER", jump]}).splitlines()
    assert script[1:-1] == [
        "-N DOCKER-USER",
        f"-D FORWARD -j {NAME}-pub",
        "-I FORWARD -o docker0 -j DOCKER",
        "-I FORWARD -j DOCKER-USER",
        DOCKERS[-1],
    ]
    assert f"-I FORWARD 2 -j {NAME}-pub" in mending(Wanted(name=NAME, ports=(PORT,)), {"filter": DOCKERS})


def test_only_dynamic_ports_are_left_to_the_firewall_and_only_if_the_peers_are_known() -> None:
    peers = frozenset({IPv4Network("10.0.0.2/32")})
    wanted = Wanted(name=NAME, ports=(PORT,), peers=peers)
    assert peers_in(NAME, {"nat": mending(wanted, {}).splitlines()}) == peers
    assert peers_in(NAME, {}) is None
    for other in (replace(wanted, peers=None), replace(wanted, ports=(PORT._replace(is_dynamic=False),))):
        assert "-dyn" not in mending(other, {})
    traffic = Traffic()
    traffic.hear_hold("t", "new", SeenTargets(source="10.0.0.2"))
    assert traffic.sources() == {"10.0.0.2"}
    traffic.hear_hold("t", "of an earlier release", SeenTargets())
    assert "" in traffic.sources()


def test_no_port_is_opened_on_loopback_or_into_an_internal_network() -> None:
    container = ContainerDefinition(name="c", port_mappings=(PortMapping(container_port=81, host_port=81),))
    bindings = [("", 80, 32768), ("10.0.0.1", 81, 81), ("127.0.0.1", 82, 82), ("::", 83, 83)]
    state = ContainerState(
        addresses=("172.18.0.2", "172.17.0.2"),
        network_bindings=tuple(
            NetworkBinding(bind_ip=ip, container_port=a, host_port=b) for ip, a, b in bindings
        ),
    )
    bridges = (
        Bridge("docker0", IPv4Interface("172.17.0.1/16")),
        Bridge("br-1", IPv4Interface("172.18.0.1/16"), True),
    )
    assert list(ports_of(container, state, bridges)) == [
        PORT,
        Port("tcp", 81, "10.0.0.1", "172.17.0.2", 81, False),
    ]


def test_only_new_and_unguarded_ports_wait_for_other_starts() -> None:
    assert may_wait({80}, {80}, guards_ports=True, starting=0)
    assert may_wait({80}, {80, 81}, guards_ports=False, starting=1)
    assert not may_wait({80}, {80, 81}, guards_ports=False, starting=0)
    assert not may_wait({80}, {80, 81}, guards_ports=True, starting=1)
    assert not may_wait({80}, {81}, guards_ports=False, starting=1)
