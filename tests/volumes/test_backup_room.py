"""A writer that a backup stops keeps its room: the real fold and schedulers, on virtual time."""

from dataclasses import replace

import pytest

from cluster import keys, offers
from cluster.keys import Kind
from cluster.records import (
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
from journal.offers import Offer, Put
from schedulers.job.holds import HELD_FOR_S, HOLD_AFTER_S
from schedulers.schedule.backups import BackupController
from schedulers.service.controller import ServiceController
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
