"""Placement never plans more than there is, says why not, and agrees with a naive twin."""

import random
from collections import Counter
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster import keys
from cluster.fit.feasible import Judge
from cluster.query import QueryInvalid
from cluster.records import (
    DesiredStatus,
    InstanceStatus,
    LastStatus,
    PlacementStrategy,
    StrategyType,
    TaskStatus,
)
from journal.types import Revision
from schedulers.placement import Refusal, Request, StrategyInvalid, levels_of, place, strategy_of
from schedulers.placement.draw import Draw
from tests.harness.sets import in_ci
from tests.support.examples import examples
from tests.support.schedulers.placement import GROUP, plan, request, state_of
from tests.support.work import calls_during


@pytest.mark.parametrize(
    ("fields", "wanted", "refusal"),
    [
        (
            {"memory": 128},
            request(claim={"memory": 512}),
            Refusal("RESOURCE:MEMORY", "needs 512 MiB, 128 MiB left"),
        ),
        ({"cpu": 99}, request(), Refusal("RESOURCE:CPU", "needs 100 CPU units, 99 left")),
        (
            {"ports": (80,)},
            request(claim={"ports": (79, 80)}),
            Refusal("RESOURCE:PORTS", "needs host port 80, which is taken"),
        ),
        (
            {"ports": (53,), "ports_udp": (53,)},
            request(claim={"ports_udp": (53,)}),
            Refusal("RESOURCE:PORTS_UDP", "needs UDP host port 53, which is taken"),
        ),
        (
            {"gpu": 1},
            request(claim={"resources": {"GPU": 2}}),
            Refusal("RESOURCE:GPU", "needs 2 GPU, 1 left"),
        ),
        (
            {},
            request(claim={"resources": {"FPGA": 1}}),
            Refusal("RESOURCE:FPGA", "needs 1 FPGA, 0 left"),
        ),
        ({"alive": False}, request(), Refusal("AGENT", "has no agent connected")),
        ({"status": InstanceStatus.DRAINING}, request(), Refusal("DRAINING", "is DRAINING, not ACTIVE")),
        ({}, request(attributes={"zone": "a"}), Refusal("ATTRIBUTE", "has no attribute zone")),
        (
            {"attributes": {"zone": "b"}},
            request(attributes={"zone": "a"}),
            Refusal("ATTRIBUTE", "needs attribute zone=a, has b"),
        ),
        (
            {"attributes": {"zone": "b"}},
            request(1, "", "attribute:zone == a and attribute:rack exists"),
            Refusal(
                "MemberOf placement constraint unsatisfied",
                "does not satisfy memberOf(attribute:zone == a and attribute:rack exists)"
                " (no rack; zone is b)",
            ),
        ),
        (
            {"tasks": 1},
            request(1, "", "distinctInstance"),
            Refusal(
                "DistinctInstance placement constraint unsatisfied", "has a task of group family:f already"
            ),
        ),
        (
            {"tasks": 1},
            request(1, "", "not(task:group == family:f)"),
            Refusal(
                "MemberOf placement constraint unsatisfied",
                "does not satisfy memberOf(not(task:group == family:f)) (groups family:f, 0 running)",
            ),
        ),
    ],
)
def test_a_refused_instance_is_refused_with_a_reason(
    fields: dict[str, Any], wanted: Request, refusal: Refusal
) -> None:
    made = plan(state_of(i1=fields), wanted)
    assert (made.placements, made.unplaced, made.refused) == ((), 1, {"i1": refusal})
    assert made.why == f"instance i1 {refusal.reason}"


def test_a_deregistered_instance_explains_nothing() -> None:
    gone = {"status": InstanceStatus.INACTIVE, "alive": False}
    made = plan(state_of(i1=gone), request())
    assert (made.refused, made.why) == ({}, "the cluster has no container instances")
    made = plan(state_of(i1=gone, i2={"cpu": 99}), request())
    assert made.why == "instance i2 needs 100 CPU units, 99 left"


def test_the_reason_counts_what_the_same_plan_has_taken() -> None:
    made = plan(state_of(i1={"memory": 250}), request(3))
    assert made.placements == ("i1", "i1")
    assert made.unplaced == 1
    assert made.refused["i1"].reason == "needs 100 MiB, 50 MiB left"


def test_a_fixed_port_allows_one_task_an_instance() -> None:
    made = plan(state_of(i1={}, i2={}), request(3, claim={"ports": (80,)}))
    assert sorted(made.placements) == ["i1", "i2"]
    assert made.why == "2 instances (i1, i2): needs host port 80, which is taken"


def test_an_empty_cluster_says_so() -> None:
    assert plan(state_of(), request()).why == "the cluster has no container instances"
    assert plan(state_of(i1={}), replace(request(), cluster="other")).unplaced == 1


def test_nothing_is_refused_where_all_have_a_place() -> None:
    made = plan(state_of(i1={}, i2={"alive": False}), request(2))
    assert (made.unplaced, made.refused, made.at) == (0, {}, 7)


def test_a_plan_says_whether_it_stands_on_the_neighbours() -> None:
    state = state_of(i1={}, i2={})
    assert not plan(state, request()).alone
    assert not plan(state, request(1, "", "attribute:zone !exists")).alone
    assert plan(state, request(1, "", "distinctInstance")).alone
    assert plan(state, request(1, "", "runningTasksCount < 5")).alone


def test_constraints_count_what_the_same_plan_has_placed() -> None:
    state = state_of(i1={}, i2={}, i3={"tasks": 1})
    for constraint in ("distinctInstance", "not(task:group == family:f)"):
        made = plan(state, request(5, "", constraint))
        assert (sorted(made.placements), made.unplaced) == (["i1", "i2"], 3)
    made = plan(state, request(5, "", "task:group == family:f"))
    assert made.placements == ("i3",) * 5


def test_a_task_that_is_to_stop_leaves_its_place_to_the_next() -> None:
    """As ECS has it: distinctInstance and spread look at what is desired."""
    state = state_of(i1={"tasks": 1})
    view = state.tasks("c")[0]
    stopping = replace(view.task, desired_status=DesiredStatus.STOPPED)
    items = [
        (keys.task("c", "i1", view.id), stopping.pack(), Revision(8)),
        (keys.status("c", "i1", view.id), TaskStatus(last_status=LastStatus.RUNNING).pack(), Revision(8)),
    ]
    for key, value, revision in items:
        state._tables.put(key, value, revision)
    assert plan(state, request(1, "", "distinctInstance")).placements == ("i1",)


def test_binpack_fills_the_fullest_first() -> None:
    state = state_of(big={"memory": 900}, small={"memory": 250}, mid={"memory": 500})
    assert plan(state, request(4, "binpack:memory")).placements == ("small", "small", "mid", "mid")
    state = state_of(a={"cpu": 300, "memory": 900}, b={"cpu": 900, "memory": 300})
    assert plan(state, request(1, "binpack:cpu")).placements == ("a",)
    assert plan(state, request(1, "binpack:memory")).placements == ("b",)


def test_spread_looks_at_what_is_there() -> None:
    def zone(name: str) -> dict[str, str]:
        return {"zone": name}

    state = state_of(
        a1={"attributes": zone("a"), "tasks": 3},
        a2={"attributes": zone("a")},
        b1={"attributes": zone("b"), "alive": False, "tasks": 2},
        b2={"attributes": zone("b")},
        c1={"attributes": zone("c")},
        none={},
    )
    made = plan(state, request(8, "spread:attribute:zone"))
    zones = Counter(a=3, b=2) + Counter(name[0] for name in made.placements)
    assert sorted(zones.values()) == [3, 3, 3, 4]
    made = plan(state, request(6, "spread:instanceId"))
    assert sorted(Counter(made.placements).values()) == [1, 1, 2, 2]
    assert "a1" not in made.placements


def test_strategies_are_chained_in_the_order_given() -> None:
    fields = {
        "a1": {"attributes": {"zone": "a"}, "memory": 500},
        "a2": {"attributes": {"zone": "a"}, "memory": 300},
        "b1": {"attributes": {"zone": "b"}, "memory": 900},
        "b2": {"attributes": {"zone": "b"}, "memory": 800},
    }
    made = plan(state_of(**fields), request(4, "spread:attribute:zone binpack:memory"))
    assert made.placements == ("a2", "b2", "a2", "b2")
    made = plan(state_of(**fields), request(4, "binpack:memory spread:attribute:zone"))
    assert made.placements == ("a2", "a2", "a2", "a1")


def test_random_uses_every_instance_evenly_and_only_its_rng() -> None:
    state = state_of(**{f"i{i}": {} for i in range(5)})
    assert plan(state, request(9), 3) == plan(state, request(9), 3)
    chosen = Counter(name for seed in range(400) for name in plan(state, request(5), seed).placements)
    assert all(330 <= chosen[f"i{i}"] <= 470 for i in range(5)), chosen  # 400 each, sigma about 18
    # What was chosen once is as likely as the others to be chosen again.
    again = sum(len(set(plan(state, request(2), seed).placements)) == 1 for seed in range(1000))
    assert 150 <= again <= 250, again  # 200, sigma about 13


def test_random_finds_every_instance_that_has_room_among_many_that_have_none() -> None:
    state = state_of(**{f"i{n:03}": {"cpu": 100 if n % 50 == 7 else 0} for n in range(200)})
    made = plan(state, request(10))
    assert sorted(made.placements) == ["i007", "i057", "i107", "i157"] and made.unplaced == 6
    firsts = Counter(plan(state, request(1), seed).placements[0] for seed in range(400))
    assert len(firsts) == 4 and all(70 <= often <= 130 for often in firsts.values()), firsts  # 100, sigma 9


def test_random_looks_at_no_more_instances_than_it_must() -> None:
    asked: list[str] = []
    names = [f"i{n}" for n in range(5000)]

    def room(instance: str) -> int:
        asked.append(instance)
        return 2

    draw = Draw(names, room, random.Random(1))
    drawn = [draw.take() for _ in range(3)]
    assert asked == list(dict.fromkeys(drawn))

    asked.clear()
    draw = Draw(names, lambda name: asked.append(name) or name == "i9", random.Random(1))  # type: ignore[func-returns-value]
    assert [draw.take(), draw.take(), draw.take()] == ["i9", None, None]
    assert sorted(asked) == sorted(names), "each is asked once, and none is left out"


@examples(75, 300)
@given(
    left=st.fixed_dictionaries(
        {
            "cpu": st.integers(-100, 500),
            "memory": st.integers(-100, 500),
            "ports": st.sampled_from([(), (80,), (81,)]),
            "ports_udp": st.sampled_from([(), (80,), (81,)]),
            "gpu": st.integers(0, 3),
            "alive": st.booleans(),
            "status": st.sampled_from(
                [InstanceStatus.ACTIVE, InstanceStatus.ACTIVE, InstanceStatus.DRAINING]
            ),
            "attributes": st.sampled_from([{}, {"zone": "a"}, {"zone": "b"}]),
            "tasks": st.integers(0, 1),
        }
    ),
    claim=st.fixed_dictionaries(
        {
            "cpu": st.sampled_from([0, 0, 70, 100]),
            "memory": st.sampled_from([0, 0, 70, 100]),
            "ports": st.sampled_from([(), (), (80,)]),
            "ports_udp": st.sampled_from([(), (), (80,)]),
            "resources": st.sampled_from([{}, {}, {"GPU": 0}, {"GPU": 1}, {"FPGA": 1}]),
        }
    ),
    constraints=st.lists(
        st.sampled_from(["distinctInstance", "attribute:zone == a", f"not(task:group == {GROUP})"]),
        max_size=2,
    ),
    wanted=st.sampled_from([{}, {"zone": "a"}]),
)
def test_room_is_how_often_an_instance_is_not_refused(
    left: dict[str, Any], claim: dict[str, Any], constraints: list[str], wanted: dict[str, str]
) -> None:
    """``room`` makes no reasons and asks in another order; ``refusal`` is what it must agree with."""
    state = state_of(i=left)
    judge = Judge(state, request(1, "", *constraints, claim=claim, attributes=wanted).need)
    [view] = state.instances("c")
    times = 0
    while times < 50 and judge.refusal(view, times) is None:
        times += 1
    assert min(judge.room(view), 50) == times


@pytest.mark.parametrize(
    "text",
    ["often", "spread", "spread:", "spread:attribute:", "spread:zone", "binpack", "binpack:gpu", "random:x"],
)
def test_a_strategy_that_is_none_is_refused(text: str) -> None:
    with pytest.raises(StrategyInvalid):
        strategy_of(text)


def test_field_names_are_ecss() -> None:
    for by in ("instanceId", "host", "HOST", "attribute:ecs.availability-zone"):
        levels_of([PlacementStrategy(type=StrategyType.SPREAD, field=by)])
    for by in ("cpu", "MEMORY"):
        levels_of([PlacementStrategy(type=StrategyType.BINPACK, field=by)])


def test_a_bad_request_is_refused() -> None:
    state = state_of(i1={})
    with pytest.raises(QueryInvalid):
        plan(state, request(1, "", "zone is a"))
    for wanted in (request(-1), request(claim={"cpu": -1}), request(claim={"ports": (80, 80)})):
        with pytest.raises(ValueError):
            plan(state, wanted)


# -- against a naive twin -------------------------------------------------------------------

INSTANCES = st.dictionaries(
    st.sampled_from(["a", "b", "c", "d", "e"]),
    st.fixed_dictionaries(
        {
            "cpu": st.integers(0, 8).map(lambda n: n * 50),
            "memory": st.integers(0, 8).map(lambda n: n * 50),
            "ports": st.sets(st.integers(1, 3)).map(lambda ports: tuple(sorted(ports))),
            "gpu": st.integers(0, 3),
            "alive": st.sampled_from([True, True, True, False]),
            "status": st.sampled_from([InstanceStatus.ACTIVE] * 3 + [InstanceStatus.DRAINING]),
            "tasks": st.sampled_from([0, 0, 1, 2]),
            "attributes": st.dictionaries(st.sampled_from(["zone", "rack"]), st.sampled_from("xyz")),
        }
    ),
)
STRATEGIES = st.lists(
    st.sampled_from(
        [
            "spread:attribute:zone",
            "spread:attribute:rack",
            "spread:instanceId",
            "binpack:cpu",
            "binpack:memory",
        ]
    ),
    max_size=3,
    unique=True,
)
CONSTRAINTS = st.lists(
    st.sampled_from(
        [
            "distinctInstance",
            "attribute:zone != x",
            "attribute:zone exists or attribute:rack == y",
            "not(task:group == family:f)",
        ]
    ),
    max_size=2,
)
CLAIMS = st.fixed_dictionaries(
    {
        "cpu": st.sampled_from([0, 50, 150]),
        "memory": st.sampled_from([0, 50, 100]),
        "ports": st.sampled_from([(), (), (), (1,), (4,)]),
        "resources": st.sampled_from([{}, {}, {"GPU": 1}, {"GPU": 0}]),
    }
)
REQUESTS = st.builds(
    lambda count, strategy, constraints, claim: request(count, " ".join(strategy), *constraints, claim=claim),
    st.integers(0, 12),
    STRATEGIES,
    CONSTRAINTS,
    CLAIMS,
)


class Twin:
    """A cluster as dictionaries: one task at a time, everything looked at again for each."""

    def __init__(self, instances: dict[str, dict[str, Any]], wanted: Request) -> None:
        self.left = {name: dict(fields) for name, fields in instances.items()}
        self.wanted = wanted

    def takes(self, name: str) -> bool:
        fields, claim = self.left[name], self.wanted.need.claim
        zone, rack = fields["attributes"].get("zone"), fields["attributes"].get("rack")
        for constraint in self.wanted.need.constraints:
            match constraint.expression:
                case "" | "not(task:group == family:f)" if fields["tasks"]:
                    return False
                case "attribute:zone != x" if zone in (None, "x"):
                    return False
                case "attribute:zone exists or attribute:rack == y" if zone is None and rack != "y":
                    return False
        return bool(
            fields["alive"]
            and fields["status"] is InstanceStatus.ACTIVE
            and fields["cpu"] >= claim.cpu
            and fields["memory"] >= claim.memory
            and fields["gpu"] >= claim.resources.get("GPU", 0)
            and not set(fields["ports"]) & set(claim.ports)
        )

    def numbers(self, name: str) -> tuple[int, ...]:
        """What the strategies order by: the smallest is the best."""
        fields = self.left[name]
        numbers = []
        for strategy in self.wanted.strategy:
            if strategy.type is StrategyType.BINPACK:
                numbers.append(fields[strategy.field])
            elif strategy.field == "instanceId":
                numbers.append(fields["tasks"])
            else:
                attribute = strategy.field.removeprefix("attribute:")
                value = fields["attributes"].get(attribute)
                like = [f for f in self.left.values() if f["attributes"].get(attribute) == value]
                numbers.append(sum(f["tasks"] for f in like))
        return tuple(numbers)

    def give(self, name: str) -> None:
        fields, claim = self.left[name], self.wanted.need.claim
        fields["tasks"] += 1
        fields["cpu"] -= claim.cpu
        fields["memory"] -= claim.memory
        fields["gpu"] -= claim.resources.get("GPU", 0)
        fields["ports"] = (*fields["ports"], *claim.ports)


@pytest.mark.slow
@examples(100, 500)
@given(INSTANCES, REQUESTS, st.integers(0, 1000))
def test_each_choice_is_one_that_a_naive_twin_could_make(
    instances: dict[str, dict[str, Any]], wanted: Request, seed: int
) -> None:
    made = plan(state_of(**instances), wanted, seed)
    twin = Twin(instances, wanted)
    for name in made.placements:
        can = [other for other in instances if twin.takes(other)]
        assert name in can, "a constraint or a capacity is violated"
        assert twin.numbers(name) == min(twin.numbers(other) for other in can), "another one is better"
        twin.give(name)
    assert len(made.placements) + made.unplaced == wanted.count
    if made.unplaced:
        assert not any(twin.takes(name) for name in instances), "room was left unused"
        assert set(made.refused) == set(instances)
    else:
        assert made.refused == {}


@examples(50, 200)
@given(
    st.lists(
        st.tuples(st.sampled_from("xyz"), st.sampled_from("xyz"), st.integers(1, 4)), min_size=4, max_size=9
    ),
    STRATEGIES,
    st.integers(0, 1000),
)
def test_values_that_are_shared_across_others_are_counted_everywhere(
    places: list[tuple[str, str, int]], strategy: list[str], seed: int
) -> None:
    """The same rack's name in several zones: a task in one changes what the others are worth."""
    instances: dict[str, dict[str, Any]] = {
        f"i{n}": {
            "cpu": 50 * room,
            "memory": 1000,
            "ports": (),
            "gpu": 0,
            "alive": True,
            "status": InstanceStatus.ACTIVE,
            "tasks": 0,
            "attributes": {"zone": zone, "rack": rack},
        }
        for n, (zone, rack, room) in enumerate(places)
    }
    wanted = request(12, " ".join(strategy), claim={"cpu": 50, "memory": 0})
    twin = Twin(instances, wanted)
    for name in plan(state_of(**instances), wanted, seed).placements:
        assert twin.numbers(name) == min(twin.numbers(other) for other in instances if twin.takes(other))
        twin.give(name)


@examples(35, 100)
@given(st.integers(1, 5), st.integers(0, 20), st.lists(st.integers(0, 6), min_size=1, max_size=5))
def test_spread_is_as_even_as_it_can_be(zones: int, count: int, rooms: list[int]) -> None:
    """No task could move to make two zones more equal."""
    fields: dict[str, dict[str, Any]] = {
        f"i{n}": {"cpu": 100 * room, "attributes": {"zone": f"z{n % zones}"}} for n, room in enumerate(rooms)
    }
    made = plan(state_of(**fields), request(count, "spread:attribute:zone"))
    tasks = Counter({f"z{n % zones}": 0 for n in range(len(rooms))})
    room = Counter(tasks)
    for n, one in enumerate(rooms):
        room[f"z{n % zones}"] += one
    for name in made.placements:
        tasks[fields[name]["attributes"]["zone"]] += 1
    for fuller in tasks:
        for emptier in tasks:
            if tasks[emptier] < room[emptier]:
                assert tasks[fuller] - tasks[emptier] <= 1


@examples(35, 100)
@given(st.lists(st.integers(1, 6), min_size=1, max_size=8), st.integers(0, 30), st.integers(0, 99))
def test_binpack_begins_no_instance_while_another_has_room(rooms: list[int], count: int, seed: int) -> None:
    made = plan(
        state_of(**{f"i{n}": {"cpu": 100 * r} for n, r in enumerate(rooms)}),
        request(count, "binpack:cpu"),
        seed,
    )
    used: list[int] = []
    left = count
    for room in sorted(rooms):  # the fullest first: what a greedy packer begins
        if left > 0:
            used.append(min(room, left))
            left -= room
    assert sorted(Counter(made.placements).values()) == sorted(used)


@examples(15, 50)
@given(INSTANCES, REQUESTS)
def test_placement_changes_nothing(instances: dict[str, dict[str, Any]], wanted: Request) -> None:
    state = state_of(**instances)
    before = state.instances("c")
    assert plan(state, wanted) == plan(state, wanted)
    assert state.instances("c") == before


# -- at size ----------------------------------------------------------------------------------


class Tiebreak(float):
    def __lt__(self, other):
        return float(self) < float(other)


class ComparedInPython(random.Random):
    """Makes the comparisons of ``heapq`` and ``sorted`` count as calls, though these are written in C."""

    def expovariate(self, rate):
        return Tiebreak(super().expovariate(rate))


@pytest.mark.slow
@pytest.mark.parametrize(
    "strategy",
    in_ci(
        1,
        [
            "spread:attribute:zone binpack:memory",
            "random",
            "spread:attribute:zone spread:attribute:rack spread:instanceId",
            "spread:attribute:host",
            "binpack:cpu spread:attribute:zone",
        ],
    ),
)
def test_a_thousand_tasks_on_5000_instances_cost_little_more_than_one(strategy: str) -> None:
    """Seconds are the machine's; that a task costs next to nothing once all were looked at is ours."""
    state = state_of(
        **{
            f"i{n}": {
                "cpu": 400 + n % 7,
                "memory": 1000 + n % 11,
                "attributes": {"zone": "abc"[n % 3], "rack": str(n % 90), "host": str(n)},
            }
            for n in range(5000)
        }
    )

    def place_all(count: int) -> None:
        wanted = request(count, strategy, "attribute:zone in [a,b,c]")
        assert place(state, wanted, ComparedInPython(0)).unplaced == 0

    place_all(1)  # fills the caches
    one, thousand = calls_during(lambda: place_all(1)), calls_during(lambda: place_all(1000))
    assert thousand < 3 * one + 1000 * 200, (one, thousand)
