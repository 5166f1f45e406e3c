"""Which tasks are stopped, and when: a model of a disk, on virtual time."""

from dataclasses import dataclass, replace

import pytest

from agent.decide.disk import (
    BYTES,
    INODES,
    MIB,
    Gauge,
    Use,
    claim_bytes,
    family_use,
    lines_of,
    refused_services,
    under_pressure,
)
from cluster import keys
from cluster.records import Alive, TaskOverride
from journal.limits import Limits
from journal.offers import Offer, Put
from journal.storage.sizing import scaled_limits
from synod.api.marathon import translate
from synod.api.marathon.spec import read_app
from tests.harness.sets import long
from tests.schedulers.service_world import CLUSTER, ServiceWorld
from tests.support.agent.processes import local_task

GIB = 1024 * MIB
CAPACITY = 100 * GIB
RESERVE = scaled_limits(Limits(), CAPACITY).disk_reserve_bytes
LINES = lines_of(BYTES, CAPACITY)
KILL_S, DELETE_S = 0.1, 2.0


@dataclass
class Writer:
    """Its rates are bytes a second: into its own files, into a volume, elsewhere unseen, and overwritten."""

    held: float = 0
    claim: int = 0
    kept: int = 0
    scratch: float = 0
    volume: float = 0
    unseen: float = 0
    overwrites: float = 0
    is_loading: bool = False
    group: str = ""
    ends_at: float = float("inf")

    def holds(self, now):
        return 0 if now >= self.ends_at + DELETE_S else int(self.held + self.scratch * min(now, self.ends_at))

    def use(self, now):
        ran = min(now, self.ends_at)
        written = (self.scratch + self.volume + self.unseen + self.overwrites) * ran
        kept = self.kept + int(self.volume * ran)
        is_running = self.ends_at == float("inf")
        use = Use(self.holds(now), self.claim, kept, int(written), is_running, workload=("", self.group, ""))
        return use._replace(written=0, is_loading=True) if self.is_loading else use

    def taken(self, now):
        return self.holds(now) + (self.volume + self.unseen) * min(now, self.ends_at) - self.held


def play(free, tasks, *, foreign=0, foreign_max=CAPACITY, seconds=60, gauge=None):
    """Return the tasks that were stopped, and the least that was free."""
    gauge, now, stopped, least = gauge or Gauge(BYTES), 0.0, set(), free
    while now < seconds:
        left = max(
            int(free - min(foreign * now, foreign_max) - sum(task.taken(now) for task in tasks.values())), 0
        )
        least = min(least, left)
        gauge.observe(now, left, CAPACITY)
        if gauge.is_watched:
            for name in gauge.victims(
                {name: task.use(now) for name, task in tasks.items()}, is_freeing=False
            ):
                stopped.add(name)
                tasks[name].ends_at = now + KILL_S
        now += max(gauge.pause_s, seconds / 1_200)
    return stopped, least


def bystanders():
    return {
        "small": Writer(held=MIB, scratch=1000),
        "database": Writer(volume=10_000, overwrites=3 * GIB),
        "within its claim": Writer(held=50 * GIB, claim=60 * GIB),
    }


@pytest.mark.parametrize("where", ["scratch", "volume", "unseen"])
@pytest.mark.parametrize(("free", "rate"), [(GIB, 10 * MIB), long(5 * GIB, 200 * MIB), (30 * GIB, GIB)])
def test_a_writer_is_stopped_before_the_reserve_and_nobody_else_is(where, free, rate):
    stopped, least = play(free, {"hog": Writer(**{where: rate}), **bystanders()})
    assert stopped == {"hog"} and least > LINES.needed > RESERVE


@pytest.mark.parametrize("where", ["scratch", long("volume"), "unseen"])
def test_so_are_fifty_writers(where):
    hogs = {str(number): Writer(**{where: 10 * MIB}) for number in range(50)}
    stopped, least = play(2 * GIB, {**hogs, **bystanders()})
    assert stopped <= hogs.keys() and least > RESERVE


def test_a_disk_that_somebody_else_fills_costs_only_tasks_that_hold_much_beyond_their_claims():
    assert play(2 * GIB, bystanders(), foreign=100 * MIB) == (set(), 0)
    assert play(2 * GIB, {"large": Writer(held=GIB), **bystanders()}, foreign=100 * MIB)[0] == {"large"}


@pytest.mark.parametrize(("rate", "seconds"), [(100 * MIB, 120), (MIB // 3, 1_200)])
def test_tasks_that_overwrite_a_little_are_not_blamed_for_what_somebody_else_took(rate, seconds):
    services = {str(number): Writer(overwrites=MIB // 30 if rate < MIB else MIB // 4) for number in range(10)}
    assert not play(LINES.short, services, foreign=rate, foreign_max=300 * MIB, seconds=seconds)[0]


def test_a_slow_writer_of_unknown_files_is_stopped_before_the_reserve():
    stopped, least = play(LINES.short, {"hog": Writer(unseen=MIB // 2), **bystanders()}, seconds=1_200)
    assert stopped == {"hog"} and least > RESERVE


def test_a_claim_that_the_disk_cannot_hold_costs_no_neighbour():
    tasks = {"hog": Writer(claim=1_000 * GIB, scratch=10 * MIB), "a": Writer(held=2 * GIB)}
    assert play(GIB, tasks)[0] == {"hog"}


def test_the_task_that_is_furthest_over_its_claim_goes_and_only_that():
    tasks = {"claims": Writer(held=9 * GIB, claim=10 * GIB, scratch=10 * MIB), "a": Writer(held=2 * GIB)}
    assert play(GIB, {**tasks, "b": Writer(held=GIB)})[0] == {"a"}


def test_no_task_makes_room_for_one_that_fills_a_volume():
    assert play(GIB, {"large": Writer(held=9 * GIB), "hog": Writer(volume=10 * MIB)})[0] == {"hog"}


@pytest.mark.parametrize("where", ["volume", "unseen"])
@pytest.mark.parametrize("rate", [30 * MIB, long(200 * MIB), GIB])
def test_a_writer_of_files_that_stay_and_all_its_retries_leave_the_machine_ready(where, rate):
    free = LINES.low + 10 * rate
    for _attempt in range(5):
        gauge = Gauge(BYTES)
        stopped, free = play(free, {"hog": Writer(**{where: rate}), **bystanders()}, gauge=gauge, seconds=30)
        assert stopped == {"hog"} and free > LINES.recovered and not gauge.is_short
        if gauge.refuses(Use().workload):
            break
    assert gauge.refuses(Use().workload) and not gauge.refuses(("", "", "another"))
    gauge.observe(31, LINES.low, CAPACITY)
    assert not gauge.refuses(Use().workload)


@pytest.mark.parametrize(
    ("free", "use", "young", "lifetime_s", "has_filled"),
    [
        (0, Use(), 5 * GIB, 1, True),
        (0, Use(kept=5 * GIB), 0, 600, True),
        (0, Use(written=5 * GIB, workload=("", "", "refused")), 0, 600, True),
        (0, Use(written=5 * GIB), 0, 600, False),  # it has overwritten
        (0, Use(kept=100 * MIB, written=5 * GIB, workload=("", "", "refused")), 0, 1, False),
        (0, Use(held=5 * GIB), 0, 1, False),  # that goes with it
        (0, Use(), 100 * MIB, 1, False),  # the disk would be short without it
        (0, Use(kept=5 * GIB), 0, 86_400, False),
        (LINES.short - 1, Use(), MIB, 0.01, False),
        (LINES.kept, Use(), 5 * GIB, 1, False),
    ],
)
def test_who_has_put_a_machine_out_of_service(free, use, young, lifetime_s, has_filled):
    gauge = Gauge(BYTES)
    gauge.observe(0, free, CAPACITY)
    gauge.refused.append(("", "", "refused"))
    assert gauge.was_filled_by(use, young, lifetime_s) == has_filled


def test_a_service_goes_past_a_machine_that_refuses_it():
    world, gauge = ServiceWorld(), Gauge(BYTES)
    for name in ("full", "other"):
        world.add_instance(name)
    world.create(desired=2)
    gauge.observe(0, LINES.kept, CAPACITY)
    gauge.refused.append(("", world.service().group, world.service().task_definition))
    alive = Alive(incarnation="1", refused_services=refused_services([gauge]))
    world.offer(Offer((Put(keys.alive(CLUSTER, "full"), alive.pack()),)))
    world.run_until(world.steady, 60)
    assert {view.instance for view in world.tasks()} == {"other"}
    gauge.observe(1, LINES.low, CAPACITY)
    assert not refused_services([gauge])


@pytest.mark.parametrize(("groups", "stopped"), [("abcdefghij", 0), ("a" * 10, 10)])
def test_slow_writers_add_up_only_within_a_workload(groups, stopped):
    tasks = {str(index): Writer(volume=4 * MIB / 60, group=group) for index, group in enumerate(groups)}
    assert len(play(LINES.low, tasks, seconds=1500)[0]) == stopped


def test_another_program_does_not_make_a_slow_writer_brisk():
    assert not play(LINES.low, {"db": Writer(volume=20 * MIB / 60)}, foreign=18 * MIB / 60, seconds=1500)[0]


def test_a_modest_writer_may_use_what_a_greedy_one_has_left():
    assert not play(LINES.kept, {"database": Writer(volume=10 * MIB)}, seconds=15)[0]


def test_an_old_database_is_judged_by_what_it_has_taken_since_room_is_low():
    gauge, database = Gauge(BYTES), Writer(kept=5 * GIB, volume=10 * MIB)
    gauge.observe(-1, LINES.low, CAPACITY)
    gauge.victims({"database": database.use(0)}, is_freeing=False)
    assert not play(LINES.kept, {"database": database}, seconds=15, gauge=gauge)[0]


@pytest.mark.parametrize(("held", "victim"), [(50 * GIB, "neighbour"), (GIB, "database")])
def test_a_slow_database_has_all_the_time_there_is_and_is_ranked_with_its_neighbours(held, victim):
    tasks = {"database": Writer(kept=5 * GIB, volume=MIB / 60), "neighbour": Writer(held=held)}
    stopped, least = play(LINES.low, tasks, seconds=86_400)
    assert stopped == {victim} and LINES.needed < least < LINES.critical + MIB


def test_a_database_that_overwrites_is_not_blamed_for_a_download_that_fits():
    tasks = {"database": Writer(overwrites=8 * MIB)}
    assert not play(2000 * MIB, tasks, foreign=10 * MIB, foreign_max=900 * MIB, seconds=100)[0]


def test_a_task_that_holds_more_than_a_stopped_writer_has_left_is_not_spared():
    hog = {"hog": Use(held=3 * GIB)}
    victims = measure((4 * GIB, {}), (0, {"writer": Use(kept=2 * GIB), **hog}), (0, hog))
    assert victims[1:] == [["writer"], ["hog"]]


def measure(*steps):
    """Return the victims of each measurement: (what is free, the uses), a second apart."""
    gauge, victims = Gauge(BYTES), []
    for now, (free, uses) in enumerate(steps):
        gauge.observe(now, free, CAPACITY)
        victims.append(gauge.victims({"neighbour": Use(held=GIB), **uses}, is_freeing=False))
    return victims


def test_what_stopped_tasks_have_left_goes_before_a_writer_of_a_volume():
    def victims(left):
        uses = {"database": Use(kept=GIB), "stopped": Use(held=left, is_running=False)}
        return measure((LINES.low, {}), (LINES.kept - MIB, uses))[-1]

    assert (victims(GIB), victims(0)) == ([], ["database"])


@pytest.mark.parametrize("before", [{}, {"hog": Use()}], ids=["at its start", "later"])
@pytest.mark.parametrize("late", [0, 1], ids=["measured at once", "measured late"])
def test_a_jump_in_a_volume_costs_its_writer_and_no_neighbour(before, late):
    old = {"database": Use(kept=50 * GIB)}
    jump, after = (0, {"hog": Use(kept=9 * GIB), **old}), (0, old)
    victims = measure((9 * GIB, before | old), *[(0, before | old)] * late, jump, after, after, after)
    assert [*filter(None, victims)] == [["hog"]]


@pytest.mark.parametrize("rate", [30 * MIB, GIB])
def test_a_pull_is_stopped_before_the_reserve_and_costs_no_neighbour(rate):
    tasks = {"pull": Writer(unseen=rate, is_loading=True), "large": Writer(held=GIB), **bystanders()}
    stopped, least = play(LINES.critical + 8 * rate, tasks, seconds=15)
    assert stopped == {"pull"} and least > LINES.needed


def test_neighbours_are_spared_while_the_engine_deletes_a_cancelled_pull():
    pulling = {"pull": Use(is_loading=True)}
    victims = measure((LINES.short, pulling), (LINES.needed, pulling), *[(LINES.needed, {})] * 10)
    assert victims[1:] == [["pull"], *[[]] * 9, ["neighbour"]]
    assert measure((LINES.short, pulling), (0, pulling), (0, {}))[1:] == [["pull"], ["neighbour"]]


@pytest.mark.parametrize(("where", "free"), [("scratch", GIB), ("unseen", 2 * GIB)])
def test_a_pull_is_not_blamed_for_what_a_task_writes(where, free):
    assert play(free, {"pull": Writer(is_loading=True), "hog": Writer(**{where: 50 * MIB})})[0] == {"hog"}


def test_a_database_is_not_blamed_for_a_pull():
    tasks = {"pull": Writer(unseen=30 * MIB, is_loading=True), "database": Writer(overwrites=40 * MIB)}
    assert play(2 * GIB, tasks)[0] == {"pull"}


def test_a_familys_old_files_are_no_growth_while_they_are_first_counted():
    def counted(held):
        return {"/family": family_use(held, [Use(claim=9 * GIB)], is_complete=False)}

    steps = [(LINES.short - number * 200 * MIB, counted(number * 200 * MIB)) for number in range(1, 4)]
    assert ["/family"] not in measure((LINES.short, counted(1)), *steps)


def test_one_large_file_that_fits_stops_nobody():
    gauge = Gauge(BYTES)
    for now, written in enumerate((0, 0, 9 * GIB, 9 * GIB)):
        gauge.observe(now / 10, LINES.short + 9 * GIB - written, CAPACITY)
        assert not gauge.victims({"a": Use(held=written)}, is_freeing=False) and not gauge.is_short


def test_what_stopped_tasks_have_left_goes_before_a_running_task():
    gauge, running = Gauge(BYTES), {"running": Use(held=9 * GIB)}
    sizes = {"small": GIB // 8, "large": GIB, "tiny": 9, "medium": GIB // 2}
    stopped = {name: Use(held=size, is_running=False) for name, size in sizes.items()}
    gauge.observe(0, LINES.needed, CAPACITY)
    assert gauge.to_clear(running | stopped) == ["large", "medium"]
    assert gauge.to_clear({"tiny": stopped["tiny"]}) == []
    for _ in range(2):
        assert not gauge.victims(running | stopped, is_freeing=False)
        assert not gauge.victims(running, is_freeing=True)
    assert gauge.victims(running, is_freeing=False) == ["running"]


def test_an_agent_takes_tasks_again_only_with_room_to_spare():
    gauge, said = Gauge(BYTES), []
    for now, free in enumerate((LINES.short, LINES.short - 1, LINES.short + MIB, LINES.recovered)):
        gauge.observe(now, free, CAPACITY)
        said.append(gauge.is_short)
    assert said == [False, True, True, False]


def test_a_file_system_without_a_number_of_inodes_is_never_short_of_them():
    gauge = Gauge(INODES)
    gauge.observe(0, 0, 0)
    assert not gauge.is_short and not gauge.is_watched and gauge.pause_s == 1


def test_a_reason_can_be_stored_whatever_a_file_is_called():
    reason = under_pressure(Gauge(BYTES), "/d", Use(kept=1), "/tmp/a\udcff\n")
    assert reason.encode().endswith(b"it wrote to /tmp/a")


def test_claims():
    def claiming(disk=None, **extra):
        local = local_task("true")
        definition = replace(local.definition, extra=extra)
        return replace(
            local, definition=definition, task=replace(local.task, overrides=TaskOverride(disk=disk))
        )

    assert claim_bytes(claiming(ephemeralStorage={"sizeInGiB": 21}), []) == 21 * GIB
    assert claim_bytes(claiming(5, ephemeralStorage={"sizeInGiB": 21}), []) == 5 * MIB
    for unset in (None, "x", {}, {"sizeInGiB": 0}, {"sizeInGiB": -1}, {"sizeInGiB": "1"}):
        assert claim_bytes(claiming(ephemeralStorage=unset), []) == 0
    assert claim_bytes(claiming(1), [claiming(2), claiming(4)]) == 7 * MIB
    assert claim_bytes(claiming(1), [claiming(2), claiming()]) == 0
    spec = read_app({"id": "/a", "cmd": "x", "disk": 9.5, "portDefinitions": []})
    assert translate.definition_of(spec, 1, 1).disk_mib() == 10
