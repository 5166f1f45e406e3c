"""An agent that starts before its machine has an address."""

from __future__ import annotations

import socket
import subprocess
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import trio

from cluster.feed import follow
from cluster.state import ClusterState
from journal.client import connect
from tests.agent.enclosed.conftest import DEADLINE_S, MACHINE, run
from tests.agent.enclosed.firewall import NODE, SYNOD
from tests.synod.cli.conftest import FAST

PORT = 28702


async def until_instance(condition: Callable[[str, str, str], bool]) -> None:
    """Wait for a connected instance whose address, port and trouble meet a condition."""

    def is_met(state: ClusterState) -> bool:
        return any(
            condition(instance.record.address, instance.record.logs, instance.alive.record.trouble)
            for instance in state.instances("default")
            if instance.alive
        )

    with trio.fail_after(3 * DEADLINE_S):
        async with connect([NODE]) as journal, follow(journal) as feed:
            await feed.until(is_met)


def test_an_agent_is_not_ready_until_it_has_its_address_and_then_registers_it(tmp_path: Path) -> None:
    commands = {
        "node": f"--node 1 --cluster c --create --listen {NODE} --members 1={NODE} {' '.join(FAST)}",
        "agent": f"--endpoints {NODE},192.0.2.2:28001 --logs {MACHINE}:{PORT} --introspection off"
        " --cgroup-parent= --task-subnet 10.5.1.0/24",
    }
    with ExitStack() as stack:
        for name, options in commands.items():
            process = subprocess.Popen([*SYNOD, name, "--dir", str(tmp_path / name), *options.split()])
            stack.callback(stack.enter_context(process).terminate)
        trio.run(until_instance, lambda address, port, trouble: not port and MACHINE in trouble)
        run("ip", "link", "add", "name", "late", "up", "type", "bridge")
        run("ip", "addr", "add", f"{MACHINE}/24", "dev", "late")
        trio.run(until_instance, lambda *facts: facts == (MACHINE, f"{MACHINE}:{PORT}", ""))
        socket.create_connection((MACHINE, PORT)).close()
        process.terminate()
        assert process.wait(DEADLINE_S) == 0
