"""The health of tasks, services and balancers, on histories that the real scheduler and balancers write."""

from collections import Counter

import pytest

from cluster import keys
from cluster.records import BalancerProcess, HealthStatus, LastStatus
from cluster.state import ClusterState, Phase
from cluster.status.health import State, balancer_health, service_health, task_health, tasks_health
from journal.offers import Offer, Put
from synod.api.console import rows
from tests.schedulers.service_world import CLUSTER, ServiceWorld
from tests.support.schedulers.traffic import settled
from tests.support.work import calls_during


def health(world):
    view = world.state.service(CLUSTER, "web")
    return service_health(world.state, view, view.service.desired_count)


def states_during(world, seconds):
    seen = set()
    for _ in range(2 * seconds):
        world.run(0.5)
        seen.add(health(world).state)
    return seen


def steady(*, checked=False, **service):
    world = ServiceWorld()
    for name in ("i0", "i1"):
        world.add_instance(name)
    world.create(desired=2, definition=world.define(checked=checked), **service)
    world.run_until(world.steady, 120)
    assert health(world).state is State.STEADY
    return world


@pytest.mark.parametrize("minimum", [0, 100])
def test_a_service_is_unhealthy_for_as_long_as_its_checks_fail(minimum):
    world = steady(checked=True, minimum=minimum)
    world.well = lambda _task: False
    for task in world.running():
        world.report_health(task.id, HealthStatus.UNHEALTHY)
    assert states_during(world, 120) == {State.UNHEALTHY}
    stopped = world.state.tasks(CLUSTER, last=LastStatus.STOPPED)
    assert {each.state for each in tasks_health(world.state, stopped)} == {State.FAILED}
    world.well = lambda _task: True
    world.run_until(lambda: health(world).state is State.STEADY, 2_000)


def test_a_crash_loop_is_failing_also_while_its_tasks_run():
    world = steady()
    world.doom = lambda _task: 10.0
    world.update(definition=world.define())
    world.run(90)
    assert states_during(world, 200) == {State.FAILING}
    assert health(world).unplaced == 0


def test_a_service_that_keeps_exiting_with_0_says_so():
    world = steady()
    world.doom, world.exit_code = lambda _task: 10.0, lambda _task: 0
    world.update(definition=world.define())
    world.run(90)
    assert health(world).state is State.FAILING
    assert health(world).reason.endswith("(exit code 0)")


def test_a_release_that_fits_nowhere_waits_although_the_old_one_runs():
    world = steady()
    world.update(definition=world.define(memory=5_000))
    world.run(10)
    assert (health(world).state, health(world).unplaced) == (State.WAITING, 2)


def test_a_service_is_degraded_until_the_tasks_of_a_lost_agent_are_replaced():
    world = steady()
    world.disconnect(world.running()[0].instance)
    assert health(world)[:2] == (State.DEGRADED, "1 of 2 tasks: agent away")
    world.run_until(lambda: health(world).state is State.STEADY, 600)


def test_a_task_that_fails_only_its_target_groups_check_is_unhealthy():
    world = settled()
    world.broken.add("web:2")
    world.update(definition=world.define())
    world.run_until(lambda: health(world).state is State.UNHEALTHY, 300)
    assert "the health check of target group web fails" in health(world).reason


@pytest.mark.parametrize(
    ("dead", "ports", "counts", "state"),
    [
        ("", [80], {"healthy": 2}, State.SERVING),
        ("", [80], {"healthy": 1, "unhealthy": 1}, State.DEGRADED),
        ("", [80], {"unhealthy": 2}, State.UNHEALTHY),
        ("", [80], {}, State.UNHEALTHY),
        ("", [80], {"initial": 2}, State.STARTING),
        ("", [80, 81], {"healthy": 2}, State.NOT_SERVING),
        ("a", [80], {"healthy": 2}, State.DEGRADED),
        ("ab", [80], {"healthy": 2}, State.DEAD),
    ],
)
def test_a_balancer_serves_only_if_its_processes_ports_and_targets_are_well(dead, ports, counts, state):
    world = settled()
    for name in "ab":
        world.must(Offer((Put(keys.balancer_process(name), BalancerProcess(ports=(80,)).pack()),)))
    for name in dead:
        world.set_alive(name, False)
    assert balancer_health(world.state, ports, {"web": counts}).state is state


def check_cohorts(state):
    """Counting by cohorts gives what judging every task by itself would."""
    each = Counter()
    for view in state.tasks(CLUSTER, group="service:web"):
        if view.phase in (Phase.RUNNING, Phase.PENDING):
            [alone] = tasks_health(state, [view])
            each[alone.state] += 1
    by_cohort = Counter()
    for first, size in state.cohorts(CLUSTER, "service:web"):
        by_cohort[next(tasks_health(state, [first])).state] += size
    assert by_cohort == each


def large(tasks):
    """Return the state of a balanced service in which one task's records are there so many times more."""
    world = settled()
    model = world.running()[0].id.encode()
    records = {change.key: change.value for commit in world.commits for change in commit.changes}
    items = [(key, value, 1) for key, value in records.items() if value is not None]
    copied = [item for item in items if model in item[0]]
    items += [(key.replace(model, b"%032x" % n), *rest) for n in range(tasks) for key, *rest in copied]
    state = ClusterState()
    state.load(items, 1)
    return state, next(key for key, *_ in copied if keys.parse(key).kind is keys.Kind.STATUS)


def test_a_tasks_change_costs_the_same_however_large_its_service_is():
    def cost(tasks):
        state, key = large(tasks)

        def answer():
            named = rows.touched(state, CLUSTER, [key])
            assert named["services"] == ["web"]
            return [list(rows.rows(state, CLUSTER, kind, ids)) for kind, ids in named.items()]

        answer()  # indexes are sorted on first use
        return calls_during(answer)

    assert cost(1_000) < cost(10) + 100


def test_a_full_load_judges_tasks_only_as_their_rows_are_taken(monkeypatch):
    state, _ = large(1_000)
    judged = []
    monkeypatch.setattr(
        "cluster.status.health.task_health", lambda view, on: judged.append(view) or task_health(view, on)
    )
    taken = {
        kind: rows.rows(state, CLUSTER, kind, ids) for kind, ids in rows.everything(state, CLUSTER).items()
    }
    assert len(judged) < 10
    state.load([], 2)
    assert Counter(row["health"] for row in taken["tasks"]) == {State.RUNNING: 1_003}


def test_a_browser_that_replaces_the_touched_rows_has_every_change_of_health():
    world = settled()
    world.set_alive("a", False)
    world.broken.add("web:2")
    world.update(definition=world.define())
    world.run_until(lambda: health(world).state is State.UNHEALTHY, 300)
    world.set_alive("b", False)
    world.disconnect("i0")
    world.run(10)
    world.set_alive("a", True)
    world.connect("i0")
    world.update(definition=world.define())
    world.run(90)

    def made(state, named):
        return {
            (kind, name): row
            for kind, names in named.items()
            for name, row in zip(names, rows.rows(state, CLUSTER, kind, names), strict=True)
        }

    state, kept, seen = ClusterState(), {}, set()
    for commit in world.commits:
        state.apply(commit)
        kept |= made(state, rows.touched(state, CLUSTER, [change.key for change in commit.changes]))
        whole = made(state, rows.everything(state, CLUSTER))
        assert {name: row for name, row in kept.items() if row} == whole, commit.label
        check_cohorts(state)
        seen |= {row.get("health") for row in whole.values()}
    assert {State.UNHEALTHY, State.AWAY, State.STARTING, State.STEADY} <= seen
