"""The kernel's part in guarding host ports, and in choosing the tunnel's MTU."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path

from agent.decide.engine_rules import Port, Wanted
from agent.decide.network import name_of
from agent.decide.private_ports import Private
from agent.docker.firewall import EngineRules
from agent.net.port_guard import PortGuard, clear
from agent.net.uplinks import link_mtu
from agent.supervision.isolation import join_network
from journal.program.logs import get_logger
from tests.agent.enclosed.conftest import MACHINE, OUTSIDE, run

NAME, PEER = "sytn12345", "192.0.2.8"
PEERS = frozenset({IPv4Network(PEER)})
DYNAMIC, FIXED, CONTAINER = 40_000, 40_001, 40_002
DOCKERS = f"""
table ip docker-bridges {{
    chain nat-PREROUTING {{
        type nat hook prerouting priority dstnat
        tcp dport {{ {DYNAMIC}, {FIXED} }} dnat to {MACHINE}:{CONTAINER}
    }}
}}"""
"""As Docker 29's nftables backend publishes ports, with a port of the machine for the container's."""


def connects(source: str, port: int) -> bool:
    def from_outside() -> bool:
        with Path("/run/netns/sytnout").open() as network:
            join_network(network.fileno())
        with suppress(OSError), socket.create_connection((MACHINE, port), 0.2, (source, 0)):
            return True  # the kernel completes a handshake, without waiting for any process
        return False

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(from_outside).result()


async def test_a_private_port_stays_closed_after_a_flush_and_a_restart(outside: str, tmp_path: Path) -> None:
    run("ip", "-n", "sytnout", "addr", "add", f"{PEER}/24", "dev", "sytnout")
    guard = PortGuard("i-1", tmp_path, "", is_alone=False)
    guard.update(Private(peers=frozenset({PEER, "fd00::1", "not an address"})), {}, lambda _task: False, ())
    await guard.close("first", {("tcp", DYNAMIC)})
    with socket.create_server(("", DYNAMIC)), socket.create_server(("", FIXED)):
        for flush in ("list ruleset", "flush ruleset", f"flush table inet {name_of('i-1')}-private"):
            run("nft", flush)
            await guard.load()
            assert connects(PEER, DYNAMIC) and connects(OUTSIDE, FIXED) and not connects(OUTSIDE, DYNAMIC)
        socket.create_connection((MACHINE, DYNAMIC)).close()

        guard = PortGuard("i-1", tmp_path, "", is_alone=False)  # it has not heard the journal yet
        await guard.close("second", {("tcp", FIXED)})
        assert connects(PEER, DYNAMIC) and not connects(OUTSIDE, DYNAMIC) and not connects(OUTSIDE, FIXED)
        assert guard.update(Private(), {}, lambda _task: False, [("tcp", FIXED)])  # another task names it
        await guard.load()
        assert connects(OUTSIDE, FIXED) and not connects(PEER, DYNAMIC)
        clear("i-1", tmp_path)
        assert connects(OUTSIDE, DYNAMIC)


async def test_outsiders_miss_the_dnat_of_dockers_nftables_backend(outside: str, tmp_path: Path) -> None:
    run("ip", "-n", "sytnout", "addr", "add", f"{PEER}/24", "dev", "sytnout")
    run("nft", DOCKERS)
    ports = tuple(Port("tcp", port, "", "172.17.0.2", 80, port == DYNAMIC) for port in (DYNAMIC, FIXED))
    wanted, rules = (
        Wanted(name=NAME, ports=ports, peers=PEERS),
        EngineRules(None, tmp_path, NAME, get_logger()),
    )
    with socket.create_server(("", CONTAINER)):
        await rules.repair_own(wanted, has_firewall=True, knows_peers=True)
        assert connects(PEER, DYNAMIC) and connects(OUTSIDE, FIXED) and not connects(OUTSIDE, DYNAMIC)
        with socket.create_server(("", DYNAMIC)):  # Docker's proxy, which the firewall's rules decide about
            assert connects(OUTSIDE, DYNAMIC)
        await rules.repair_own(wanted, has_firewall=False, knows_peers=True)
        assert connects(OUTSIDE, DYNAMIC)
    run("nft", "flush ruleset")


def test_the_mtu_is_that_of_the_route_to_a_peer_in_any_table() -> None:
    run(
        "sh",
        "-ec",
        "ip link add overlay mtu 1280 up type bridge; ip addr add 100.64.0.1/32 dev overlay;"
        " ip route add 100.64.0.2 dev overlay table 52; ip rule add lookup 52 priority 5270",
    )
    unrouted, peer = IPv4Address("100.64.0.3"), IPv4Address("100.64.0.2")
    assert (link_mtu([unrouted]), link_mtu([unrouted, peer])) == (1500, 1280)
    run("sh", "-ec", "ip rule del priority 5270; ip link del overlay")
