"""What has outlived its time, and nothing else, is deleted."""

import random

from cluster import keys
from cluster.codec import Record
from cluster.controller import Context
from cluster.offers import stopped
from cluster.records import (
    Alive,
    ContainerInstance,
    InstanceStatus,
    LastStatus,
    StopCode,
    Task,
    TaskStatus,
    Token,
    resources,
)
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put
from synod.api.core.settings import ApiSettings
from synod.api.ecs.instances import NO_AGENT
from synod.api.ecs.sweep import GIVEN_UP_S, SWEPT_MAX, Sweep
from tests.support.api.states import state_of
from tests.support.controllers import offers_of

NOW = 1_000_000.0
HOUR = 3600.0


def swept(state: ClusterState) -> list[Offer]:
    settings = ApiSettings(token_keep_s=24 * HOUR, stopped_keep_s=3 * HOUR)
    return list(offers_of(Sweep(settings), Context(state, NOW, random.Random(0))))


def deleted(offers: list[Offer]) -> set[bytes]:
    return {change.key for offer in offers for change in offer.mutations if isinstance(change, Delete)}


def test_tokens_are_kept_for_a_day() -> None:
    old, new = keys.token("c", "old"), keys.token("c", "new")
    state = state_of(
        {
            old: Token(request="r", created_at=NOW - 25 * HOUR),
            new: Token(request="r", created_at=NOW - 23 * HOUR),
        }
    )
    [offer] = swept(state)
    assert deleted([offer]) == {old}
    assert offer.expect == ((old, 2),), "only if it is still the same"


def test_stopped_tasks_are_kept_for_three_hours_and_an_agent_s_are_its_own() -> None:
    task = Task(task_definition="web:1", cpu=1, memory=1)
    host = ContainerInstance(registered_resources=resources(1, 1), host="somewhere")
    bare = ContainerInstance(registered_resources=resources(1, 1))
    records: dict[bytes, Record] = {
        keys.instance("c", "host"): host,
        keys.instance("c", "bare"): bare,
        keys.alive("c", "bare"): Alive(incarnation=NO_AGENT),
    }
    for instance in ("host", "bare", "gone"):
        for name, age in (("old", 4 * HOUR), ("new", 2 * HOUR)):
            records[keys.task("c", instance, f"{name}-{instance}")] = task
            status = TaskStatus(last_status=LastStatus.STOPPED, stopped_at=NOW - age)
            records[keys.status("c", instance, f"{name}-{instance}")] = status
    records[keys.task("c", "bare", "runs")] = task
    records[keys.status("c", "bare", "runs")] = TaskStatus(last_status=LastStatus.RUNNING, started_at=1.0)
    assert deleted(swept(state_of(records))) == {
        make("c", instance, f"old-{instance}")
        for instance in ("bare", "gone")
        for make in (keys.task, keys.status)
    }


def test_an_agent_that_was_deregistered_does_not_delete_its_stopped_tasks_any_more() -> None:
    task = Task(task_definition="web:1", cpu=1, memory=1)
    left = ContainerInstance(
        registered_resources=resources(1, 1), host="somewhere", status=InstanceStatus.INACTIVE
    )
    records: dict[bytes, Record] = {
        keys.instance("c", "left"): left,
        keys.task("c", "left", "t"): task,
        keys.status("c", "left", "t"): TaskStatus(last_status=LastStatus.STOPPED, stopped_at=NOW - 4 * HOUR),
    }
    assert deleted(swept(state_of(records))) == {keys.task("c", "left", "t"), keys.status("c", "left", "t")}


def test_what_was_to_stop_on_a_lost_instance_ends_when_it_was_deregistered() -> None:
    """Such an instance cannot connect again: whatever its agent does, nothing is placed there any more."""
    running = Task(task_definition="web:1", cpu=1, memory=1)
    stopping = {
        name: stopped(running, code=StopCode.TERMINATION_NOTICE, reason="forced", now=NOW - age)
        for name, age in (("old", GIVEN_UP_S + 1), ("new", GIVEN_UP_S - 1))
    }
    records: dict[bytes, Record] = {keys.alive("c", "connected"): Alive(incarnation="x")}
    for instance, instance_status in (
        ("dead", InstanceStatus.INACTIVE),
        ("connected", InstanceStatus.INACTIVE),
        ("away", InstanceStatus.ACTIVE),
    ):
        host = ContainerInstance(
            registered_resources=resources(9, 9), host="somewhere", status=instance_status
        )
        records[keys.instance("c", instance)] = host
        records[keys.capacity("c", instance)] = host.capacity()
        for name, task in {**stopping, "runs": running}.items():
            records[keys.task("c", instance, f"{name}-{instance}")] = task
            records[keys.status("c", instance, f"{name}-{instance}")] = TaskStatus(
                last_status=LastStatus.RUNNING, started_at=1.0
            )
    [offer] = swept(state_of(records))
    written = {change.key: change.value for change in offer.mutations if isinstance(change, Put)}
    [(key, value)] = written.items()
    assert key == keys.status("c", "dead", "old-dead")
    status = TaskStatus.unpack(value)
    assert (status.last_status, status.stopped_reason) == (LastStatus.STOPPED, "forced")
    assert {at for at, _ in offer.expect} == {key, keys.task("c", "dead", "old-dead")}


def test_a_sweep_is_bounded() -> None:
    many: dict[bytes, Record] = {
        keys.token("c", f"{number}"): Token(request="r", created_at=0.0) for number in range(SWEPT_MAX + 10)
    }
    assert len(swept(state_of(many))) == SWEPT_MAX
