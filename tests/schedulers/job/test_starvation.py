"""Large tasks among small ones that run for longer than a first hold lasts."""

from schedulers.job.holds import HELD_FOR_S
from tests.support.schedulers.jobs import SLOT, World

HOUR = 3600.0


def staggered(machines):
    """Machines of two slots, on each of which a task of an hour ends every half hour."""
    world = World(*[2] * machines)
    firsts = {}

    def script(task):
        if task.task.job.index >= 2 * machines:
            return HOUR, 0
        half = firsts[task.instance] = firsts.get(task.instance, -1) + 1
        return HOUR / 2 * (half + int(task.instance[1:]) / machines) + 1, 0

    world.script = script
    world.submit("small", world.step(count=10_000, preemptible=False), owner="a")
    world.run(HOUR + 10)
    return world


def test_long_tasks_do_not_starve_a_large_one():
    world = staggered(6)
    world.submit("large", world.step(slots=2), owner="b")
    world.run(4 * HOUR, until=lambda: bool(world.starts("large")))
    assert world.starts("large"), world.why("large")


def test_each_of_several_large_tasks_gets_its_turn():
    world, names = staggered(6), "bcd"
    for name in names:
        world.submit(name, world.step(slots=2), owner=name)
    for _ in range(72):
        world.run(HELD_FOR_S)
        assert len(world.holds()) <= 2
        if all(map(world.starts, names)):
            break
    assert all(map(world.starts, names))


def test_a_hold_leaves_a_machine_that_never_empties():
    world = World(2)
    world.submit("endless", world.step(preemptible=False))
    world.run(1)
    world.submit("large", world.step(slots=2))
    world.run(100)
    world.machine(2)
    world.submit("other", world.step(slots=2, preemptible=False), priority=9)
    world.run(HELD_FOR_S)
    assert [(at, hold.renewed) for at, hold in world.holds()] == [("m0", True)]
    world.run(2 * HELD_FOR_S)
    assert [at for at, _ in world.holds()] == ["m1"]


def nearly_full():
    """Two machines with one of 8 slots free. Room is best held on m1, which has younger tasks."""
    world = World(8)
    world.submit("old", world.step(slots=7, preemptible=False))
    world.run(1)
    world.machine(8)
    world.submit("young", world.step("fixed", 2, slots=2.5, preemptible=False), world.step("low", slots=2))
    world.run(1)
    return world


def test_two_holds_do_not_wait_for_each_other():
    world = nearly_full()
    for name in "ab":
        world.submit(name, world.step(slots=3.5), owner=name)
    world.run(1.5 * HELD_FOR_S)
    world.finish(next(it for it in world.running("young") if it.task.job.step == "fixed"))
    world.run(1)
    assert world.starts("a")


def test_room_that_a_task_has_preempted_for_is_not_held_for_another():
    world = nearly_full()
    world.stop_s = 30
    world.submit("large", world.step(slots=4))
    world.run(50)
    world.submit("urgent", world.step(slots=2), priority=9)
    world.run(40)
    assert world.starts("urgent"), world.why("urgent")


def test_more_important_work_takes_a_renewed_hold_over():
    world = nearly_full()
    world.submit("large", world.step(slots=4))
    world.run(1.5 * HELD_FOR_S)
    world.submit("urgent", world.step(slots=8), priority=9)
    world.run(100)
    assert dict(world.holds())["m1"].claimant == "job/urgent/s"


def test_a_task_that_waits_for_its_teams_gpu_keeps_back_only_what_it_needs():
    world = World()
    world.machine(8, gpus=2)
    world.share("a", maximum={"cpu": 4 * SLOT, "resource:GPU": 1})
    world.submit("train", world.step(count=2, gpus=1), team="a")
    world.run(100)
    world.submit("plain", world.step(count=9, preemptible=False), team="a")
    assert "behind" not in world.why("plain")
    world.run(100)
    assert len(world.running("plain")) == 2 and "behind job/train/s" in world.why("plain")
    world.finish(world.running("train")[0])
    world.run(1)
    assert len(world.starts("train")) == 2


def test_a_last_attempt_does_not_go_back_to_a_machine_where_nothing_succeeds():
    world = World(1, 1)
    world.script = lambda task: (1, 1) if task.instance == "m0" else (HOUR, 0)
    world.submit("j", world.step(count=2, attempts=2))
    assert world.complete("j") == "SUCCEEDED"


def test_a_last_attempt_goes_back_to_a_machine_where_others_have_succeeded():
    world = World(1, 1)
    world.script = lambda task: (HOUR if task.instance == "m1" else 1, int(task.id == unlucky.id))
    world.submit("j", world.step(count=3, attempts=2))
    world.run(until=lambda: bool(world.started))
    unlucky = next(it for it in world.started if it.instance == "m0")
    world.run(HOUR / 2)
    assert sorted(world.outcomes("j")) == ["FAILED", "SUCCEEDED", "SUCCEEDED"]
