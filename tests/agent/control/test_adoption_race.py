"""An agent acts on the containers that it has looked at while it is still looking at others."""

from types import SimpleNamespace

import trio

from agent.control.machine import Machine
from agent.decide.model import ContainerState, Phase
from agent.task_hooks import HookRunner
from journal.program.logs import get_logger


async def test_a_task_may_be_forgotten_while_another_is_still_being_adopted():
    tasks = {
        name: SimpleNamespace(id=name, containers=[SimpleNamespace(name="c")]) for name in ("old", "slow")
    }

    async def inspect(task, _container):
        if task == "slow":
            await machine.adopted(("old", "c"))
            await trio.lowlevel.checkpoint()
            machine.forget(tasks["old"])
        return ContainerState(phase=Phase.STOPPED)

    quiet = dict.fromkeys(("attend", "under_way", "wake", "look_at"), lambda *_: None)
    machine = Machine(
        SimpleNamespace(inspect=inspect), HookRunner(()), log=get_logger(), folder=None, **quiet
    )
    machine.expect(tasks)
    await machine.adopt()
    assert list(machine.containers) == [("slow", "c")]
