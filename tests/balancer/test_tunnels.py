"""Which targets a balancer reaches by WireGuard, and what it does about those that it cannot."""

import pytest

from agent.decide.network import name_of, tunnel_of
from balancer import network
from balancer.config import config_of
from balancer.slots import Slot
from balancer.tunnels import Tunnels
from balancer.wanted import Wanted
from cluster import keys
from cluster.network.targets import Target
from cluster.records import ContainerInstance, TargetGroup
from cluster.records.instances import Tunnel
from cluster.state import ClusterState

HERE, THERE, GATEWAY, SUBNET = "10.0.0.1", "10.0.0.2", "10.5.2.1", "10.5.2.0/24"
ALWAYS = Tunnel(public_key="k", is_required=True, serves_host_ports=True)
AUTO, OFF = Tunnel(public_key="k", serves_host_ports=True), Tunnel(serves_host_ports=True)
OLD = Tunnel(public_key="k", is_required=True)
REFUSED, WARNED = "get no requests", "get unencrypted requests"


def worker(number: int, tunnel: Tunnel | None) -> bytes:
    subnet = f"10.5.{number}.0/24" if tunnel else ""
    return ContainerInstance(
        registered_resources=(),
        host=f"m{number}",
        address=f"10.0.0.{number}",
        task_subnet=subnet,
        tunnel=tunnel,
    ).pack()


def tunnels(here: Tunnel | None, there: Tunnel | bytes | None, cluster="default", before=None) -> Tunnels:
    records = {keys.instance(cluster, "i2"): there if isinstance(there, bytes) else worker(2, there)}
    if here:
        records[keys.instance("default", "i1")] = worker(1, here)
    state = ClusterState()
    state.load(((key, value, 1) for key, value in records.items()), 1)
    return Tunnels(state, lambda: {HERE}, before)


def judged(tunnels: Tunnels, address=THERE, protocol="HTTP", routes=(SUBNET,), exempt=(), task="") -> Wanted:
    group = TargetGroup(name="g", id="0", protocol=protocol)
    wanted = Wanted((), {"g": group}, {"g": [Target("g", address, address, 80, task=task)]}, ())
    return tunnels.judge(wanted, set(routes), set(exempt))


@pytest.mark.parametrize(
    ("here", "there", "gateways"),
    [
        (ALWAYS, ALWAYS, {HERE: "10.5.1.1", THERE: GATEWAY}),
        (ALWAYS, AUTO, {HERE: "10.5.1.1", THERE: GATEWAY}),
        (AUTO, ALWAYS, {THERE: GATEWAY}),
        (AUTO, AUTO, {}),
    ],
)
def test_either_end_can_require_the_tunnel(here, there, gateways):
    wanted = judged(tunnels(here, there))
    assert wanted.gateways == gateways and not wanted.refused and not wanted.troubles


@pytest.mark.parametrize(
    ("machines", "target", "outcome", "cause"),
    [
        ((AUTO, ALWAYS), {"routes": ()}, REFUSED, "has no tunnel"),
        ((AUTO, ALWAYS), {"routes": (), "exempt": [THERE]}, REFUSED, "has no tunnel"),
        ((AUTO, OLD), {"routes": (), "address": "10.5.2.7"}, REFUSED, "has no tunnel"),
        ((None, ALWAYS), {}, REFUSED, "role worker"),
        ((None, ALWAYS), {"address": "10.5.2.7"}, REFUSED, "role worker"),
        ((None, ALWAYS), {"exempt": [THERE]}, WARNED, "role worker"),
        ((ALWAYS, AUTO, "other"), {}, REFUSED, "no agent of their cluster"),
        ((ALWAYS, None), {}, REFUSED, "--task-subnet"),
        ((ALWAYS, OFF), {}, REFUSED, "no WireGuard"),
        ((OFF, ALWAYS), {"exempt": ["10.0.0.3"]}, REFUSED, "no WireGuard"),
        ((OFF, ALWAYS), {"exempt": [THERE]}, WARNED, "no WireGuard"),
        ((AUTO, OLD), {}, REFUSED, "host ports"),
        ((ALWAYS, ALWAYS), {"address": "192.0.2.9"}, WARNED, "HTTPS or TLS"),
    ],
)
def test_a_target_without_a_tunnel_is_named(machines, target, outcome, cause):
    wanted = judged(tunnels(*machines), **target)
    [trouble] = wanted.troubles
    assert outcome in trouble and cause in trouble and (f"m2 ({THERE})" in trouble or "192.0.2.9" in trouble)
    assert list(wanted.refused.values()) == ([trouble] if outcome == REFUSED else [])
    assert not judged(tunnels(*machines), protocol="HTTPS", **target).troubles


@pytest.mark.parametrize("address", [HERE, "10.5.1.7", "127.0.0.1", "::1"])
def test_a_local_target_needs_no_tunnel(address):
    assert not judged(tunnels(ALWAYS, ALWAYS), address, routes=()).troubles


def test_only_a_lasting_lack_of_a_tunnel_keeps_a_machine_exempt():
    assert tunnels(None, OLD).lacking == {THERE}
    assert not any(tunnels(*pair).lacking for pair in ((AUTO, OLD), (None, AUTO), (ALWAYS, ALWAYS)))


def test_a_damaged_registration_does_not_end_the_encryption():
    wanted = judged(tunnels(AUTO, b"damaged", before=tunnels(AUTO, ALWAYS)))
    assert wanted.gateways == {THERE: GATEWAY} and not wanted.troubles


def test_a_task_on_a_machine_that_was_never_readable_is_refused():
    assert judged(tunnels(ALWAYS, b"damaged"), task="t").refused


def test_a_slot_keeps_its_target_when_the_path_changes():
    direct, tunnelled = (Slot("s1", (host, 80), is_open=True) for host in (THERE, GATEWAY))
    always, auto = tunnels(AUTO, ALWAYS), tunnels(AUTO, AUTO)
    assert always.to_gateways([direct]) == [tunnelled] and auto.to_gateways([direct]) == [direct]
    for each in (always, auto):
        assert each.from_gateways({"g": [direct, tunnelled]}, set()) == {"g": [direct, direct]}
    assert always.from_gateways({"g": [tunnelled]}, {("g", (GATEWAY, 80))}) == {"g": [tunnelled]}


def test_another_path_reloads_haproxy_even_without_http_checks():
    group = TargetGroup(name="g", id="0", protocol="TCP", health_check_protocol="TCP")
    direct = Wanted((), {"g": group}, {}, ())
    configs = (config_of(it, {"g": []}, "::") for it in (direct, direct._replace(gateways={THERE: GATEWAY})))
    assert len({config.structure for config in configs}) == 2


def test_only_a_preferred_route_into_an_agents_device_is_a_tunnel(tmp_path, monkeypatch):
    tunnel = tunnel_of(name_of("i"))
    routes = [(tunnel, 2), ("*", 2), ("*", 3), ("eth0", 4), (tunnel, 4)]
    rows = (f"{link} 00{number:02X}050A 0 0 0 0 0 00FFFFFF 0 0 0" for link, number in routes)
    monkeypatch.setattr(network, "ROUTES", tmp_path / "route")
    network.ROUTES.write_text("\n".join(("Iface Destination", *rows)))
    assert network.tunnelled_subnets() == {SUBNET}
