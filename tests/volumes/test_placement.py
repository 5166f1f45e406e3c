"""A task runs where its pinned volume is, or waits and says why: on the journal's fold, on virtual time."""

import random
from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.codec import RecordInvalid
from cluster.controller import Context
from cluster.fit.feasible import need_of
from cluster.records import (
    Attribute,
    HostVolume,
    InstanceSettings,
    InstanceStatus,
    QueuedRun,
    ServiceStatus,
    StopCode,
    TaskDefinition,
    Volume,
    VolumeCopy,
    VolumeHome,
    VolumeInventory,
    task_of,
)
from cluster.records.pins import pinned_volumes
from cluster.storage.volumes import taken_in_writers
from journal.offers import Offer, Rejected
from journal.types import Revision
from schedulers.dry_run import dry_run
from schedulers.job.controller import JobController
from schedulers.placement import Request, place
from schedulers.service.reconcile import reconcile
from synod.api.stream.actions import action
from tests.cluster.naive import NaiveChange, NaiveCommit
from tests.harness.sets import in_ci
from tests.schedulers.service_world import CLUSTER, GRACE_S, ServiceWorld
from tests.support.controllers import offers_of
from tests.support.volumes import DATA, KEPT, definition


class World(ServiceWorld):
    """Docker instances a, b and c. ``old``: those whose agents report no volumes."""

    def __init__(self, seed: int = 0, *, copies: int = 1, old: str = "") -> None:
        super().__init__(seed, copies=copies)
        for name in "abc":
            self.add_instance(name)
            view = self.state.instance(CLUSTER, name)
            assert view is not None and view.registration is not None
            docker = InstanceSettings(attributes=(Attribute(name="runtime", value="docker"),))
            at = view.registration.revision
            self.must(offers.change_settings(CLUSTER, name, docker, Revision(0), registration=at))
            if name not in old:
                self.has(name)

    def has(self, instance: str, *names: str, store: str = "", missing: bool = False) -> None:
        at = self.state.inventories(CLUSTER).get(instance)
        inventory = VolumeInventory(store=store, volumes={n: VolumeCopy(missing=missing) for n in names})
        self.must(offers.put_inventory(CLUSTER, instance, inventory, at.revision if at else Revision(0)))

    def register(self, defined: TaskDefinition) -> str:
        defined = replace(defined, revision=len(self.state.family(defined.family)) + 1)
        self.must(offers.register_task_definition(defined))
        return defined.name

    def serve(self, defined: TaskDefinition, desired: int = 1, **options) -> None:
        self.create(definition=self.register(defined), desired=desired, **options)

    def settle(self) -> None:
        self.run_until(self.steady, 120)

    def pin(self, instance: str, name: str = DATA, **fields) -> None:
        at = self.state.volume(CLUSTER, name)
        home = VolumeHome(name=name, instance=instance, **fields)
        self.must(offers.put_volume(CLUSTER, home, at.revision if at else Revision(0)))

    @property
    def home(self) -> str:
        at = self.state.volume(CLUSTER, DATA)
        return at.record.instance if at else ""

    def used(self) -> set[str]:
        """Return every instance that ever got a task."""
        return {view.instance for view in self.state.tasks(CLUSTER)}

    def says(self, words: str) -> bool:
        return any("unable to place" in event and words in event for event in self.events())

    def placing(self, defined: TaskDefinition, seed: int, count: int = 1) -> tuple[set[str], Offer]:
        request = Request(cluster=CLUSTER, need=need_of(defined), count=count)
        plan, task = place(self.state, request, random.Random(seed)), task_of(defined, created_at=0)
        placed = [
            offers.place(CLUSTER, on, f"t{seed}-{n}", task, at=plan.at)
            for n, on in enumerate(plan.placements)
        ]
        assert len(placed) == count
        return set(plan.placements), offers.together(*placed, *plan.volumes)


@pytest.mark.slow
@pytest.mark.parametrize("seed", in_ci(1, range(4)))
@pytest.mark.parametrize("port", [0, 80])
def test_releases_stay_with_the_volume_and_never_overlap(seed: int, port: int) -> None:
    world = World(seed, copies=3)

    def one_writer(*_) -> None:
        assert len(world.tasks()) <= 1

    world.checks = [one_writer]  # the service asks for 100 to 200 percent, which a volume overrides
    world.serve(definition(port=port))
    for _ in range(5):
        world.settle()
        release = world.update(definition=world.register(definition(port=port)))
        world.run_until(lambda: world.running(deployment=release), 120)  # noqa: B023
    assert world.used() == {world.home}


def test_two_schedulers_cannot_give_a_volume_two_homes() -> None:
    world, defined = World(), definition()
    world.register(defined)
    plans = [world.placing(defined, seed, count=3) for seed in range(8)]
    assert all(len(where) == 1 for where, _ in plans)
    assert len({min(where) for where, _ in plans}) > 1
    verdicts = [world.offer(offer) for _, offer in plans]
    assert [isinstance(verdict, Rejected) for verdict in verdicts] == [False] + [True] * 7
    assert world.used() == {world.home}


@pytest.mark.parametrize("meanwhile", ["moved", "found"])
def test_a_placement_is_rejected_if_the_volume_changed_meanwhile(meanwhile: str) -> None:
    world, defined = World(), definition()
    world.register(defined)
    if meanwhile == "moved":
        world.pin("a")
    where, offer = world.placing(defined, 0)
    if meanwhile == "moved":
        world.pin("a", moving_to="b")
    else:
        world.has(min({"a", "b"} - where), DATA)
    assert isinstance(world.offer(offer), Rejected)


def test_queued_runs_of_one_round_agree_on_a_home() -> None:
    world = World()
    name = world.register(definition())
    for number in range(6):
        world.must(offers.enqueue(CLUSTER, f"run{number}", QueuedRun(task_definition=name, count=1)))
    while world.state.queue(CLUSTER):
        given = list(offers_of(JobController(), Context(world.state, world.now, world.rng)))
        assert given
        for one in given:
            world.offer(one)
    assert world.used() == {world.home}


def test_a_lost_machine_is_waited_for() -> None:
    world = World()
    world.serve(definition())
    world.settle()
    [task], home = world.tasks(), world.home
    world.disconnect(home)
    world.run(3 * GRACE_S)
    assert world.says(f"volume {DATA} is on instance {home} (its agent is disconnected)")
    said = action(next(event for event in world.events() if "unable" in event))
    assert said is not None and said["reason"] == "VOLUME"
    world.connect(home)
    world.settle()
    assert [view.id for view in world.tasks()] == [task.id]


def test_a_task_that_was_given_up_stops_before_its_successor_starts() -> None:
    world = World()
    world.slow_s = 30
    world.serve(definition())
    world.settle()
    home = world.home
    world.disconnect(home)
    world.update(desired=0)
    world.run_until(lambda: not world.tasks(), 3 * GRACE_S)
    world.update(desired=1)
    world.connect(home)
    world.run_until(world.tasks, 120)
    assert world.state.counts(CLUSTER).live == 1


def test_a_deregistered_machine_is_not_replaced_by_an_empty_volume() -> None:
    world = World()
    world.serve(definition())
    world.settle()
    home = world.home
    world.disconnect(home)
    world.set_status(home, InstanceStatus.INACTIVE)
    world.run(3 * GRACE_S)
    assert world.used() == {home} and world.says("deregistered")
    view = world.state.instance(CLUSTER, home)
    assert view is not None and view.registration is not None
    at = view.registration
    world.must(offers.forget_instance(CLUSTER, home, at.record, at.revision, at=world.state.revision))
    world.run(GRACE_S)
    assert world.used() == {home} == {world.home} and home not in world.state.inventories(CLUSTER)


def test_draining_keeps_the_task_running_even_through_a_release() -> None:
    world = World()
    world.serve(definition(), minimum=0, maximum=100)
    world.settle()
    [task] = world.running()
    world.set_status(world.home, InstanceStatus.DRAINING)
    world.run(60)
    assert world.steady() and not world.says("volume")
    world.update(definition=world.register(definition()))
    world.run(60)
    assert [view.id for view in world.running()] == [task.id] and world.says("synod volume move")


def test_a_release_too_large_for_the_machine_stops_nothing() -> None:
    world = World()
    world.serve(definition())
    world.settle()
    world.add_instance("large", memory=9000)
    world.update(definition=world.register(replace(definition(), memory=5000)))
    world.run(60)
    assert len(world.running()) == 1 and world.says("has 1000 MiB in all")


def test_a_daemon_with_a_pinned_volume_runs_at_its_home_only() -> None:
    world = World(copies=2)
    world.serve(definition(), daemon=True)
    world.run(60)
    assert world.used() == {world.home} and world.steady()


def test_an_exclusive_volume_is_for_one_task() -> None:
    world = World()
    world.serve(definition("exclusive"), desired=3)
    world.run(60)
    assert len(world.tasks()) == 1 and world.says("one task at a time")


@pytest.mark.parametrize(
    ("defined", "daemon"),
    [
        (definition(None, family="mine"), False),
        (definition("false"), False),
        (definition(None, driver="rexray"), False),
        (definition(None), True),  # Compose's mode: global
    ],
)
def test_what_does_not_ask_is_placed_as_before(defined: TaskDefinition, daemon: bool) -> None:
    world = World()
    world.serve(defined, desired=3, daemon=daemon)
    world.run(60)
    assert world.used() == set("abc") and not world.state.volumes(CLUSTER)


def test_a_running_service_of_the_earlier_release_is_pinned_once_all_agents_have_reported() -> None:
    world = World(old="c")
    world.has("b", DATA)
    world.serve(definition(None))
    world.settle()
    assert world.used() == {"b"} and not world.state.volumes(CLUSTER)
    world.has("c")
    world.run(5)
    assert world.home == "b" and len(world.state.tasks(CLUSTER)) == 1


def test_a_volume_that_an_old_agent_may_have_is_waited_for_and_a_new_one_is_not() -> None:
    world = World(old="c")
    world.serve(definition(None))
    world.create("new", definition=world.register(definition(family="new", name="fresh")), desired=1)
    world.run(30)
    assert not world.tasks() and world.says("may be on instance c") and world.running("new")
    world.has("c", DATA)
    world.settle()
    assert world.home == "c"


def test_the_task_of_an_old_agent_shows_where_a_volume_is() -> None:
    world, defined = World(old="abc"), definition(None)
    name = world.register(defined)
    world.must(offers.place(CLUSTER, "b", "t", task_of(defined, created_at=0), at=world.state.revision))
    world.create(definition=name, desired=1)
    world.settle()
    assert world.used() == {"b"}


def test_diverged_copies_are_reported_until_an_operator_chooses() -> None:
    world = World()
    world.has("a", DATA)
    world.has("c", DATA)
    world.serve(definition(None))
    world.run(30)
    assert not world.tasks() and not world.home and world.says("copies on instances a, c")
    world.pin("c")
    world.settle()
    assert world.used() == {"c"}


def test_agents_that_share_an_engine_have_one_copy() -> None:
    world = World()
    world.has("a", DATA, store="engine")
    world.has("c", DATA, store="engine")
    world.serve(definition())
    world.settle()
    assert world.home in "ac"


@pytest.mark.parametrize(
    ("fields", "missing", "words"),
    [
        ({}, True, "has vanished"),
        ({"moving_to": "b"}, False, "being moved"),
        ({"removing": True}, False, "removed"),
    ],
)
def test_a_dry_run_says_why_a_volume_cannot_be_mounted(fields, missing: bool, words: str) -> None:
    world = World()
    world.has("a", DATA, missing=missing)
    world.pin("a", **fields)
    done = dry_run(world.state, Request(cluster=CLUSTER, need=need_of(definition())), random.Random(0))
    assert not done.plan.placements and words in done.refusals["a"][0].reason
    assert done.refusals["b"][0].reason == f"does not have volume {DATA}, which is on instance a"
    assert not any("one more instance" in str(change) for change in done.changes)


@pytest.mark.parametrize("home_is_away", [False, True])
def test_a_move_that_a_restore_undid_leads_to_the_copy_and_to_one_writer(home_is_away: bool) -> None:
    world, defined = World(), definition()
    world.has("a", DATA, missing=not home_is_away)
    world.pin("a")
    if home_is_away:
        world.disconnect("a")
    world.has("b", DATA)
    world.serve(defined)
    world.must(offers.take_in(CLUSTER, "b", "adopted", task_of(defined, created_at=0)))
    world.run(30)
    assert world.says(f"instance b has a copy: if that is current, run `synod volume pin {DATA} b`")
    world.pin("b")
    world.run(60)
    assert not world.tasks() and world.says("`synod stop adopted`")
    [task] = world.state.tasks(CLUSTER)
    assert task.desired is not None
    at, code = task.desired.revision, StopCode.USER_INITIATED
    world.must(offers.stop(CLUSTER, "b", task.id, task.task, at, code=code, reason="", now=world.now))
    world.run_until(world.tasks, 120)
    assert world.state.counts(CLUSTER).live == 1 and world.used() == {"b"}


def test_a_task_that_was_taken_in_counts_as_a_writer_until_it_has_stopped() -> None:
    world = World()
    world.register(definition())
    world.must(offers.take_in(CLUSTER, "b", "adopted", task_of(definition(), created_at=0)))
    [task] = world.state.tasks(CLUSTER)
    at, code = task.desired.revision, StopCode.USER_INITIATED
    world.must(offers.stop(CLUSTER, "b", task.id, task.task, at, code=code, reason="", now=world.now))
    assert taken_in_writers(world.state, CLUSTER, DATA) == ["adopted"]
    world.disconnect("b")
    assert taken_in_writers(world.state, CLUSTER, DATA) == []


@pytest.mark.parametrize("is_deleted", [False, True])
@pytest.mark.parametrize("record", ["task", "index line"])
def test_a_service_waits_while_the_record_of_its_task_is_invalid(record: str, is_deleted: bool) -> None:
    world = World()
    world.serve(definition())
    world.settle()
    [task] = world.tasks()
    is_line = record == "index line"
    key = (
        keys.service_task(CLUSTER, "web", task.id) if is_line else keys.task(CLUSTER, task.instance, task.id)
    )
    if is_deleted:
        world.delete()
    world.state.apply(NaiveCommit(world.state.revision + 1, (NaiveChange(key, b"\xc1"),)))
    step = reconcile(world.state, CLUSTER, "web", lost=lambda _: False, now=world.now, rng=random.Random(0))
    assert not step.starts and step.service.status is not ServiceStatus.INACTIVE
    assert is_deleted or "may still use its volumes" in step.why


def test_a_volume_without_autoprovision_is_found_or_waited_for() -> None:
    world = World()
    world.serve(definition(autoprovision=False))
    world.run(30)
    assert world.says("exists on no instance")
    world.has("c", DATA)
    world.settle()
    assert world.used() == {"c"}


@pytest.mark.parametrize(
    ("defined", "words"),
    [
        (definition("yes"), "expected true, exclusive or false, got 'yes'"),
        (definition(scope="task"), "needs scope shared"),
        (definition(name="../up"), "starts with a letter or digit"),
    ],
)
def test_a_wrong_request_to_pin_is_refused(defined: TaskDefinition, words: str) -> None:
    with pytest.raises(RecordInvalid, match=words):
        TaskDefinition.unpack(defined.pack())


def test_a_compose_volume_with_a_name_of_its_own_is_recognized_without_the_label() -> None:
    defined = definition(None, name="pg.data")
    assert not pinned_volumes(defined)
    container = replace(defined.container_definitions[0], memory=None, memory_reservation=256)
    assert [it.name for it in pinned_volumes(replace(defined, container_definitions=(container,)))] == [
        "pg.data"
    ]


def with_own_volume(seed: int = 0, old: str = "") -> tuple[World, str]:
    """Return a world whose service has an anonymous volume from before pinning, and its definition."""
    world = World(seed, old=old)
    world.checks = []
    earlier = world.register(replace(definition(), volumes=(Volume(name=DATA, host=HostVolume()),)))
    world.create(definition=earlier, desired=1)
    world.settle()
    return world, earlier


@pytest.mark.parametrize("seed", in_ci(1, range(4)))
def test_an_anonymous_volume_goes_where_its_predecessor_ran_and_stays_through_a_rollback(seed: int) -> None:
    world, earlier = with_own_volume(seed)
    for name in (world.register(definition(name="kept", labels=KEPT)), earlier):
        release = world.update(definition=name)
        world.run_until(lambda: world.running(deployment=release), 120)  # noqa: B023
        assert len(world.used()) == 1
    assert [view.task.replaced_volumes for view in world.tasks()] == [{DATA: "kept"}]
    world.update(desired=3)
    world.settle()
    assert len(world.running()) == 3, "further replicas have volumes of their own"


def test_no_task_is_placed_while_the_predecessor_of_its_volume_runs() -> None:
    world, _ = with_own_volume()
    [task], need = world.tasks(), need_of(definition(name="kept", labels=KEPT))
    done = dry_run(world.state, Request(cluster=CLUSTER, need=need), random.Random(0))
    assert (
        not done.plan.placements
        and f"still runs task {task.id[:8]}" in done.refusals[task.instance][0].reason
    )


def test_an_agent_that_has_reported_no_volumes_keeps_its_task_until_it_can_hand_the_data_over() -> None:
    world, _ = with_own_volume(old="abc")
    [task] = world.tasks()
    release = world.update(definition=world.register(definition(name="kept", labels=KEPT)))
    world.run(60)
    assert [view.id for view in world.running()] == [task.id] and world.says("start the agent")
    world.has(task.instance)
    world.run_until(lambda: world.running(deployment=release), 120)
