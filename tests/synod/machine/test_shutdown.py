"""The units by which a shutdown reaches an agent's tasks. Their commands are run as systemd would."""

import os
import shlex
import subprocess
from pathlib import Path

import pytest

from agent.decide.machine_end import SHUTDOWN_S_MAX
from agent.decide.model import Phase
from agent.host.boots import shutdown_at
from agent.process import ProcessRuntime
from agent.supervision.boot_notes import this_boot
from synod.cli.systemd import machine_units
from synod.machine.folder import FOLDER_VARIABLE, MachineFolder
from synod.machine.plan import Machine, options_of
from synod.machine.shutdown import UNIT
from tests.support.agent.processes import local_task

AGENT = "synod-agent.service"


class Worker:
    """A machine with its agent's units, and a ``systemctl`` that only says the system's state."""

    def __init__(self, folder: MachineFolder) -> None:
        machine = folder.write(Machine("prod", "db-1a2b", "127.0.0.1", "1a2b", True).with_roles("worker"))
        folder.set_endpoints(["127.0.0.1:7401"])
        self.path, self.agent = folder.path, folder.path / "agent"
        self.agent.mkdir()
        self.units = machine_units("agent", options_of(machine, "agent", str(folder.path)), folder)

    def values(self, unit: str, name: str) -> list[str]:
        lines = self.units[unit].splitlines()
        return [line.partition("=")[2] for line in lines if line.startswith(f"{name}=")]

    def stop(self, unit: str, state: str) -> None:
        (self.path / "systemctl").write_text(f"#!/bin/sh\necho {state}; [ {state} = running ]")
        (self.path / "systemctl").chmod(0o755)
        for command in self.values(unit, "ExecStop"):
            words = shlex.split(command.removeprefix("-").replace("$$", "$").replace("%b", this_boot()))
            subprocess.run(words, env={**os.environ, "PATH": f"{self.path}:/usr/bin:/bin"}, check=True)


@pytest.fixture
def worker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Worker:
    (tmp_path / "a b").mkdir()
    monkeypatch.setenv(FOLDER_VARIABLE, str(tmp_path / "a b"))
    return Worker(MachineFolder())


def test_only_a_shutdown_leaves_a_note_and_the_first_counts(worker: Worker) -> None:
    for state in ("running", "degraded", "starting"):
        worker.stop(AGENT, state)
    assert shutdown_at(worker.agent, this_boot()) is None
    worker.stop(AGENT, "stopping")
    os.utime(worker.agent / f"shutdown.{this_boot()}", (5, 5))
    worker.stop(AGENT, "stopping")
    assert shutdown_at(worker.agent, this_boot()) == 5


def test_an_agent_stops_before_what_it_needs_and_has_time(worker: Worker) -> None:
    needed = {f"synod-{each}.service" for each in ("node", "scheduler", "api", "balancer")}
    assert needed <= set(" ".join(worker.values(AGENT, "After")).split())
    assert int(*worker.values(AGENT, "TimeoutStopSec")) > SHUTDOWN_S_MAX
    assert UNIT in worker.values(AGENT, "Wants") and worker.values(UNIT, "Before") == [AGENT]
    assert list(worker.units) == [UNIT, AGENT] and Path(UNIT).match("synod-agent.*")


def test_no_unit_names_a_scope(worker: Worker) -> None:
    """systemd 257 would spin at each boot, and start no agent."""
    lines = (line for unit in worker.units.values() for line in unit.splitlines())
    assert not [line for line in lines if ".scope" in line and not line.startswith("#")]


@pytest.mark.slow
async def test_a_shutdown_stops_the_tasks_of_an_agent_that_is_down(worker: Worker) -> None:
    runtime, local = ProcessRuntime(worker.agent), local_task("sleep", "60")
    (worker.agent / "tasks" / local.id).mkdir(parents=True)
    await runtime.start(local, "main")
    del runtime
    worker.stop(UNIT, "running")
    assert (await ProcessRuntime(worker.agent).inspect(local.id, "main")).phase is Phase.RUNNING
    worker.stop(UNIT, "stopping")
    state = await ProcessRuntime(worker.agent).inspect(local.id, "main")
    assert state.exit_code == 143
    assert state.stopped_at >= shutdown_at(worker.agent, this_boot())
