"""The balancer's own checks, on virtual time."""

import pytest
import trio

from balancer import probes
from balancer.seen import Probed, see
from balancer.slots import Slot
from cluster.network.targets import Target
from cluster.records import TargetGroup


@pytest.mark.parametrize(("name", "after_s"), [("other", 1), ("silent", 1_001)])
async def test_silent_targets_hold_up_no_new_one(nursery, autojump_clock, monkeypatch, name, after_s):
    async def check(_group, address, _gateway):
        if address[0] == "new":
            return ""
        await trio.sleep(100)
        return probes.TIMED_OUT

    monkeypatch.setattr(probes, "check", check)
    checking, group = probes.Probes(nursery, lambda: None), TargetGroup(name="any", id="0")
    silent, new = {("silent", ("lost", port)): group for port in range(500)}, (name, ("new", 80))
    checking.watch(silent)
    await trio.sleep(after_s)
    checking.watch(silent | {new: group})
    await trio.sleep(0.5)
    assert checking.found[new].passes


async def test_a_serving_target_is_checked_at_the_interval_and_by_the_thresholds(
    nursery, autojump_clock, monkeypatch
):
    results = []

    async def check(_group, _address, _gateway):
        return results.pop(0) if results else ""

    monkeypatch.setattr(probes, "check", check)
    place, checking = ("g", ("a", 80)), probes.Probes(nursery, lambda: None)
    places = {place: TargetGroup(name="g", id="0", protocol_version="GRPC")}
    checking.watch(places, {place})
    await trio.sleep(100)
    assert checking.found[place].passes == 4
    checking.watch(places)
    assert place not in checking.found, "HAProxy took it out, and its old passes must not bring it back"
    checking.watch(places, {place})
    results += ["L7STS/14", "", "L7STS/14", "L7STS/14"]
    await trio.sleep(75)
    assert not checking.found[place].is_out
    await trio.sleep(15)
    checking.watch(places)
    assert checking.found[place].is_out
    await trio.sleep(3)
    assert checking.found[place].is_out and checking.found[place].passes
    await trio.sleep(3)
    assert not checking.found[place].is_out


def test_a_target_that_haproxy_took_out_is_unhealthy_only_if_a_check_fails_too():
    group, target = TargetGroup(name="g", id="0"), Target("g", "i", "192.0.2.1", 80)
    down = Slot("s1", ("192.0.2.1", 80), is_open=True, status="DOWN", check="HANA")
    states = [see(group, target, down, probed).state for probed in (None, Probed(1), Probed(0, "L4CON"))]
    assert states == ["initial", "initial", "unhealthy"]
