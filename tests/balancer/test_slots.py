"""Which target gets which slot, what its health is, and what never reaches HAProxy."""

import fnmatch
import random
import re

from balancer.matching import glob
from balancer.seen import Probed, see
from balancer.slots import SLOTS_MIN, Slot, arrange, grown
from balancer.wanted import Wanted, reachable
from cluster.network.targets import Target
from cluster.records import TargetGroup

A, B = ("10.0.0.1", 80), ("10.0.0.1", 81)


def test_a_target_keeps_its_slot_and_a_new_one_gets_a_free_one_when_it_is_ready():
    slots = grown([Slot("s1", A, True)], 2)
    assert arrange(slots, {A, B}, set(), {A, B}) == slots
    assert arrange(slots, {A, B}, {B}, {A, B}) == [slots[0], Slot("s2", B, True), *slots[2:]]
    assert grown(slots, SLOTS_MIN) == slots


def test_the_slot_of_what_leaves_goes_to_nobody_before_it_is_released():
    closed = arrange([Slot("s1", A, True)], {B}, {B}, {A, B})
    assert closed == [Slot("s1", A, False)] == arrange(closed, {B}, {B}, {A, B})
    assert arrange(closed, {B}, {B}, {B}) == [Slot("s1", B, True)]


def test_slots_become_what_is_wanted_and_no_address_has_two():
    rng, slots, before = random.Random(1), grown([], 10), set()
    for _ in range(300):
        wanted = {("10.0.0.1", port) for port in rng.sample(range(80, 140), 16)}
        slots, before = arrange(slots, wanted, wanted, wanted | before), wanted
        assert sorted(slot.address for slot in slots if slot.is_open or slot.address in wanted) == sorted(
            wanted
        )


def test_a_new_target_has_time_to_start():
    def health(slot=None, probed=None):
        seen = see(TargetGroup(name="web", id="0"), Target("web", "i", *A), slot, probed)
        return seen.state, seen.reason

    assert health() == health(probed=Probed(0, "L4CON", 59)) == ("initial", "Elb.InitialHealthChecking")
    assert health(probed=Probed(0, "L7TOUT", 60)) == ("unhealthy", "Target.Timeout")
    assert health(Slot("s1", A, True, status="UP 1/2")) == ("healthy", "")


def test_what_an_agent_reports_as_an_address_is_no_command():
    bad = [("1.1.1.1; disable frontend x", 80), ("fe80::1%a;b", 80), ("10.0.0.1", 70_000)]
    targets = [Target("web", "i", *address) for address in (("2001:DB8:0::1", 80), *bad)]
    kept = reachable(Wanted((), {"web": TargetGroup(name="web", id="0")}, {"web": targets}, ()))
    assert [target.address for target in kept.targets["web"]] == ["2001:db8::1"]
    assert len(kept.troubles) == len(bad)


def test_wildcards_mean_what_they_mean_in_a_shell():
    rng = random.Random(2)
    for _ in range(3000):
        pattern, text = ("".join(rng.choices(letters, k=rng.randint(0, 6))) for letters in ("ab.**?", "ab."))
        assert bool(re.fullmatch(glob(pattern), text)) == fnmatch.fnmatchcase(text, pattern), (pattern, text)


def test_a_balancer_that_missed_a_deployment_keeps_the_old_targets_until_it_has_tried_the_new():
    old, new = ("127.0.0.1", 5001), ("127.0.0.1", 5002)
    slots = grown([Slot("s1", old, is_open=True)], 2)

    def served(wanted, ready, held, is_warm=False):
        return {slot.address for slot in arrange(slots, wanted, ready, held, is_warm=is_warm) if slot.is_open}

    assert served({new}, set(), {old}) == {old}
    assert served({new}, {new}, {old, new}) == {new}
    assert not served({new}, set(), {old, new}, is_warm=True)
    assert not served({new}, set(), set()) and not served(set(), set(), {old})
