"""Relays that finish at about the same time close together, so that one commit reports them all."""

from agent.decide.model import ContainerState, LocalTask, Phase
from agent.decide.relays import LINGER_S, Relays
from cluster.records import ContainerDefinition, Task, TaskDefinition
from cluster.records.tasks import RELAY_S, JobTask
from cluster.state import At
from journal.types import Revision

DEFINITION = TaskDefinition(family="f", revision=1, container_definitions=(ContainerDefinition(name="main"),))
PLACED = Revision(2)


class Machine:
    """Has relays of two tasks, ``a0`` and ``a1`` and so on. Each has come to its second task."""

    def __init__(self, names: str) -> None:
        self.relays, self.desired, self.containers = Relays(), {}, {}
        for name in names:
            for index, holder in enumerate(("", f"{name}0")):
                link = JobTask(job="j", step="s", index=index, attempt=1, claim_of=holder)
                task = Task(task_definition="f:1", cpu=1, memory=1, job=link)
                self.desired[f"{name}{index}"] = At(task, PLACED)
        for revision in (Revision(PLACED - 1), PLACED):
            self.relays.open_new(self.desired.keys(), self.desired, {}, revision, 0.0)
        self.local = {
            task: LocalTask(id=task, task=at.record, revision=PLACED, definition=DEFINITION)
            for task, at in self.desired.items()
        }
        self.at(0.0, *(f"{name}0" for name in names))

    def at(self, now: float, *ended: str, exit_code: int = 0, ran_s: float = 0.0) -> str:
        """Return the relays that are closed, after these tasks have ended."""
        for task in ended:
            self.containers[task, "main"] = ContainerState(
                phase=Phase.STOPPED, exit_code=exit_code, started_at=1.0, stopped_at=1.0 + ran_s
            )
        held = self.relays.in_turn | self.relays.resting
        moved = self.relays.advance(set(ended), self.desired, self.local, self.containers, now)
        closed = self.desired.keys() - self.relays.in_turn - self.relays.resting
        assert held & closed <= set(moved)
        return "".join(sorted({task[0] for task in closed}))


def test_finished_relays_wait_until_they_are_as_many_as_the_others():
    machine = Machine("abcdef")
    assert [machine.at(0.1, f"{name}1") for name in "abcdef"] == ["", "", "abc", "abc", "abcde", "abcdef"]


def test_one_of_two_does_not_wait():
    assert Machine("ab").at(0.1, "a1") == "a"


def test_the_wait_is_short_and_ends_with_the_relays_time():
    machine = Machine("abcdef")
    assert not machine.at(0.1, "a1") and machine.relays.wake_at == 0.1 + LINGER_S
    assert machine.at(machine.relays.wake_at) == "a"
    assert machine.at(RELAY_S - LINGER_S / 2, "b1") == "a" and machine.relays.wake_at == RELAY_S


def test_a_relay_waits_no_longer_than_it_has_spent_between_its_tasks():
    machine = Machine("abcdef")
    assert machine.at(0.5, "a1", ran_s=0.5) == "a"
    assert machine.at(0.5625, "b1", ran_s=0.5) == "a" and machine.relays.wake_at == 0.625


def test_a_failure_does_not_wait():
    assert Machine("abcdef").at(0.1, "a1", exit_code=1) == "a"


def test_a_shutdown_closes_those_that_wait():
    machine = Machine("abc")
    assert not machine.at(0.1, "a1")
    assert sorted(machine.relays.close_all()) == sorted(machine.desired)
    assert not machine.relays.resting and machine.relays.wake_at == float("inf")
