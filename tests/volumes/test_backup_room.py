"""A writer that a backup stops keeps its room: the real fold and schedulers, on virtual time."""

from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.fit.feasible import Need, allowance
from cluster.keys import Kind
from cluster.records import (
    Alive,
    Cluster,
    Deployment,
    SchedulingStrategy,
    Service,
    VolumeCopy,
    VolumeHome,
    VolumeInventory,
    task_of,
)
from cluster.records.backups import Action, BackupPlan, BackupReport, BackupRun, Step
from cluster.records.shares import Hold
from cluster.status import workloads
from journal.offers import Delete, Offer, Put
from schedulers.job.holds import HELD_FOR_S, HOLD_AFTER_S
from schedulers.schedule.backups import BackupController
from schedulers.service.controller import ServiceController
from schedulers.service.successors import holding_room
from tests.support.schedulers.jobs import SLOT, C, Copy, World
from tests.support.volumes import definition

PLAN = BackupPlan(volume="data", repository="/r", secret="restic", series="ours")
WRITER = replace(definition(name="data", labels={"io.synod.pinned": "true"}), cpu=SLOT)
STOP_S = 10


def put(world, key, record):
    world.must(Offer((Put(key, record.pack()),)))


def report_volume(world, *, missing):
    inventory = VolumeInventory(store="m0", volumes={"data": VolumeCopy(id="one", missing=missing)})
    put(world, keys.inventory(C, "m0"), inventory)


def with_writers(slots, count=1, **fields):
    world, release = World(slots), Deployment(id="d", task_definition=WRITER.name)
    service = Service(
        service_name="db", task_definition=WRITER.name, desired_count=count, deployments=(release,), **fields
    )
    put(world, keys.cluster(C), Cluster(cluster_name=C))
    put(world, keys.task_definition(WRITER.name), WRITER)
    put(world, keys.volume(C, "data"), VolumeHome(name="data", instance="m0"))
    put(world, keys.service(C, "db"), service)
    report_volume(world, missing=False)
    world.stop_s, world.copies = (
        STOP_S,
        [Copy(world, ServiceController(), BackupController()) for _ in range(2)],
    )
    world.run(100)
    return world


def stop_writers(world, action=Action.BACKUP):
    put(world, Kind.BACKUP_RUN.key(C, "m0", "r"), BackupRun(action=action, plan=PLAN, created_at=world.now))
    put(world, Kind.BACKUP_REPORT.key(C, "m0", "r"), BackupReport(step=Step.HOLDING))
    world.run(1)
    assert world.stopped and not writers(world)


def writers(world):
    return [view for view in world.state.service_tasks(C, "db") if not view.is_to_stop]


@pytest.mark.parametrize(("strategy", "count"), [("REPLICA", 1), ("REPLICA", 2), ("DAEMON", 1)])
def test_neither_a_waiting_job_nor_a_new_task_takes_the_room(strategy, count):
    world = with_writers(count, count, scheduling_strategy=SchedulingStrategy(strategy))
    world.share("sure", guaranteed={"cpu": 2 * SLOT})
    world.submit("waiting", world.step(count=2, preemptible=False), team="sure")
    stop_writers(world)
    world.finish(world.stopped[0])
    task = task_of(world.state.definition(world.define()).record, created_at=world.now)
    assert not isinstance(world.offer(offers.place(C, "m0", "new", task, at=world.state.revision)), int)
    world.run(STOP_S)
    assert len(writers(world)) == count and not world.starts() and not world.holds()


def test_a_job_that_collects_room_on_the_machine_does_not_block_the_successor():
    world = with_writers(3)
    world.submit("small", world.step(preemptible=False))
    world.submit("large", world.step(slots=2, preemptible=False))
    world.run(HOLD_AFTER_S + 1)
    assert world.holds()
    stop_writers(world)
    world.run(STOP_S)
    assert writers(world)
    world.finish(world.running("small")[0])
    world.run(1)
    assert world.running("large")


@pytest.mark.parametrize("end", ["restored", "scaled to 0", "never"])
def test_the_room_is_held_while_a_restore_writes_and_no_longer_than_it_is_needed(end):
    world = with_writers(1)
    world.submit("waiting", world.step(preemptible=False))
    stop_writers(world, Action.RESTORE)
    report_volume(world, missing=True)
    world.run(HELD_FOR_S + 1)
    assert not world.running()
    report_volume(world, missing=end != "restored")
    if end == "scaled to 0":
        put(world, keys.service(C, "db"), replace(world.state.service(C, "db").service, desired_count=0))
    world.run(PLAN.time_limit_s if end == "never" else 1)
    assert (writers(world) if end == "restored" else world.running("waiting")) and not world.holds()


def back_up(world):
    put(
        world,
        Kind.BACKUP_RUN.key(C, "m0", "r"),
        BackupRun(action=Action.BACKUP, plan=PLAN, created_at=world.now),
    )
    put(world, Kind.BACKUP_REPORT.key(C, "m0", "r"), BackupReport(step=Step.HOLDING))


def release(world, cpu=SLOT):
    new, service = replace(WRITER, revision=2, cpu=cpu), world.state.service(C, "db").service
    put(world, keys.task_definition(new.name), new)
    deployments = Deployment(id="e", task_definition=new.name, created_at=world.now), *service.deployments
    put(world, keys.service(C, "db"), replace(service, task_definition=new.name, deployments=deployments))


@pytest.mark.parametrize("act", [back_up, release])
@pytest.mark.parametrize("takes_pinned", [None, True])
def test_a_writer_stops_on_a_troubled_machine_only_if_its_successor_is_let_in(act, takes_pinned):
    world = with_writers(2)
    put(world, keys.alive(C, "m0"), Alive(incarnation="x", trouble="no room", takes_pinned=takes_pinned))
    world.submit("other", world.step())
    act(world)
    world.run(60)
    assert writers(world) and bool(world.stopped) == bool(takes_pinned) and not world.running("other")


@pytest.mark.parametrize("act", [back_up, release])
def test_a_writer_does_not_stop_while_its_team_is_over_its_maximum(act):
    world = with_writers(2, team="shop")
    for cpu in (SLOT, SLOT // 2):
        world.share("shop", maximum={"cpu": cpu})
        world.run(100)
    act(world)
    world.run(60)
    assert writers(world) and not world.stopped


def test_a_writer_stops_for_a_larger_one_only_when_that_fits():
    world = with_writers(2)
    world.submit("other", world.step(preemptible=False))
    world.run(1)
    release(world, 2 * SLOT)
    world.run(60)
    assert not world.stopped
    world.finish(world.running("other")[0])
    world.run(60)
    assert [view.task.cpu for view in writers(world)] == [2 * SLOT]


def test_an_unseen_writer_gets_no_second_one_beside_it():
    world = with_writers(2)
    [writer] = writers(world)
    put(world, keys.status(C, "m0", writer.id), replace(writer.status, unseen_since=world.now))
    world.run(600)
    assert [view.id for view in writers(world)] == [writer.id]


def test_a_backup_excuses_a_stopped_writer_only_while_its_machine_is_there():
    def patience_s():
        return next(workloads.of_state(world.state, world.now)).patience_s

    stop_writers(world := with_writers(1))
    assert patience_s() == workloads.STARTING_S
    world.must(Offer((Delete(keys.alive(C, "m0")),)))
    assert patience_s() == workloads.BROKEN_S


@pytest.mark.parametrize("strategy", ["REPLICA", "DAEMON"])
def test_a_release_keeps_the_writers_room(strategy):
    world = with_writers(1, scheduling_strategy=SchedulingStrategy(strategy))
    world.submit("waiting", world.step(preemptible=False))
    release(world)
    world.run(1)
    world.finish(world.stopped[0])
    task = task_of(world.state.definition(world.define()).record, created_at=world.now)
    assert not isinstance(world.offer(offers.place(C, "m0", "new", task, at=world.state.revision)), int)
    world.run(STOP_S)
    assert writers(world) and not world.starts() and not world.holds()


def test_a_larger_writer_preempts_a_job():
    world = with_writers(2)
    world.submit("other", world.step())
    world.run(1)
    release(world, 2 * SLOT)
    world.run(90)
    assert [view.task.cpu for view in writers(world)] == [2 * SLOT]


def test_no_writer_stops_if_only_one_of_two_successors_fits():
    release(world := with_writers(2, 2), 2 * SLOT)
    world.run(60)
    assert not world.stopped


@pytest.mark.parametrize("act", [back_up, release])
def test_a_stopped_writer_keeps_its_part_of_the_teams_maximum(act):
    world = with_writers(3, team="shop")
    world.share("shop", maximum={"cpu": SLOT})
    world.run(100)
    act(world)
    world.run(1)
    world.finish(world.stopped[0])
    assert not allowance(world.state, C, Need(claim=WRITER.claim(None), team="shop"))
    world.run(STOP_S)
    assert writers(world) and not world.holds()


def during_a_restore():
    """Half of its team's maximum is held for the writer."""
    world = with_writers(4, team="shop")
    world.share("shop", maximum={"cpu": 2 * SLOT})
    world.run(100)
    stop_writers(world, Action.RESTORE)
    report_volume(world, missing=True)
    world.run(STOP_S)
    assert world.holds() and not writers(world)
    return world


def test_jobs_get_the_rest_of_the_maximum_beside_a_stopped_writer():
    world = during_a_restore()
    world.submit("sweep", world.step(count=2), team="shop")
    world.run(1)
    assert len(world.running("sweep")) == 1


def test_a_service_that_holds_room_itself_does_not_get_the_writers_part():
    world = during_a_restore()
    hold = Hold(
        claimant="service/web", team="shop", cpu=SLOT, is_for_successor=True, held_until=world.now + 60
    )
    world.must(offers.take_hold(C, "m0", "old", hold, at=world.state.revision))
    assert allowance(world.state, C, Need(claim=WRITER.claim(None), team="shop", group="service:web")) == 1


def test_the_hold_of_a_task_that_is_still_there_does_not_stand_in_for_a_missing_one():
    world = with_writers(3, 2)
    world.copies = [Copy(world)]  # the job scheduler is quicker than that of services
    staying, crashing = writers(world)
    world.must(holding_room(world.state, staying, staying.task.claim, world.now, 600))
    world.finish(crashing)
    world.submit("waiting", world.step(preemptible=False))
    world.run(1)
    assert not world.running("waiting")
