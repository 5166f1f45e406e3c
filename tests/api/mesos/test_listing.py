"""What ``/state`` shows of tasks."""

import pytest

from agent.executors import ledger, wire
from agent.executors.ledger import Ending, Ledger
from cluster.offers.tasks import stopping
from cluster.records import ContainerStatus, LastStatus, StopCode, TaskStatus
from synod.api.mesos.listing import Listing
from tests.api.mesos.world import C, F, World
from tests.support.api.mesos import executor_info, task_info

LAUNCHED = Ledger(launch_revision=1, is_launched=True)
BY_EXECUTOR = [
    ledger.accepted(LAUNCHED, wire.Update("t", "u", state, message, "{}"), 1.0)
    for state in wire.ENDS
    for message in ("", "TASK_GONE: or so")
]
BY_AGENT = [ledger.ended(LAUNCHED, Ending(it, "", "why"), "t", {}, 1.0) for it in (wire.FAILED, wire.LOST)]


@pytest.mark.parametrize("stop", [None, StopCode.USER_INITIATED, StopCode.TERMINATION_NOTICE])
def test_a_task_of_an_executor_keeps_the_end_that_its_framework_was_told(stop):
    world = World()
    ends = {f"t{n}": known for n, known in enumerate(BY_EXECUTOR + ([] if stop else BY_AGENT))}
    world.launch(*(task_info(name, executor=executor_info()) for name in ends))
    for name, known in ends.items():
        if stop:
            world.must(stopping(world.task(name), stop, "Stopped by a test", world.now))
        state, stopped = ledger.state_of(ledger.recorded(known, 1.0)), LastStatus.STOPPED
        main = ContainerStatus(
            name="main", last_status=stopped, exit_code=state.exit_code, reason=state.reason
        )
        world.say(world.task(name), 1, {"state": known.end})
        world.report(world.task(name), TaskStatus(last_status=stopped, containers=(main,)))
    told = {each["task_id"]["value"]: each["state"] for each in world.drain()}
    shown = Listing(world.state, C, lambda _team, _task: True).framework(F)["completed_tasks"]
    assert {each["id"]: each["state"] for each in shown} == told
    assert len(told) == len(ends) and {"TASK_LOST", "TASK_ERROR"} <= set(told.values())
