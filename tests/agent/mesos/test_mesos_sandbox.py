"""The directory, variables and ports of a task with a Mesos sandbox, in both runtimes."""

import os
import signal
import socket
from dataclasses import replace

import pytest

from agent.decide.model import Phase
from agent.mesos.sandbox import IN_CONTAINER
from agent.process.spec import LogLimits
from agent.supervision.state import read_json
from cluster.records import KeyValue, NetworkMode, PortMapping, Protocol
from cluster.records.tasks import FrameworkTask
from tests.harness.sets import long
from tests.support.agent.mesos import RUNTIMES, site
from tests.support.waiting import eventually

pytestmark = pytest.mark.system


@pytest.mark.parametrize("runtime", RUNTIMES)
@pytest.mark.parametrize("who", [{}, long({"user": "nobody"}), {"confined": True}], ids=str)
async def test_a_task_writes_to_its_sandbox(request: pytest.FixtureRequest, runtime: str, who: dict) -> None:
    async with site(request, runtime) as here:
        script = "echo $MESOS_SANDBOX $MESOS_TASK_ID $HOST $MESOS_DIRECTORY; pwd; touch $MESOS_SANDBOX/mine"
        local = here.task(script, environment=(KeyValue(name="MESOS_DIRECTORY", value="own"),), **who)
        local = replace(local, task=replace(local.task, framework=FrameworkTask(id="f", task_id="theirs")))
        told, directory = await here.output(local)
        sandbox = str(here.sandbox(local)) if runtime == "process" else IN_CONTAINER
        assert told == f"{sandbox} theirs {socket.gethostname()} own"
        assert directory == (sandbox if runtime == "process" else "/")
        assert sorted(each.name for each in here.sandbox(local).iterdir()) == ["mine", "stderr", "stdout"]
        assert not here.sandbox(local).parent.stat().st_mode & 0o027, "nobody else gets in"


@pytest.mark.parametrize("runtime", RUNTIMES)
@pytest.mark.parametrize("mode", [NetworkMode.HOST, NetworkMode.BRIDGE])
async def test_a_task_is_told_of_its_ports(
    request: pytest.FixtureRequest, runtime: str, mode: NetworkMode
) -> None:
    async with site(request, runtime) as here:
        mappings = (
            PortMapping(name="admin-ui"),
            PortMapping(container_port=8099),
            PortMapping(protocol=Protocol.UDP),
        )
        script = (
            "cd $MESOS_SANDBOX; echo $PORT $PORT_ADMIN_UI $PORT0 $PORT1 $PORT_8099 $PORT2 $PORTS >a; mv a b"
        )
        local = here.task(f"{script}; sleep 600", mode=mode, port_mappings=mappings)
        state = await here.start(local)
        first, second, third = (binding.host_port for binding in state.network_bindings)
        assert len({first, second, third, 0}) == 4 and (second == 8099) == (mode is NetworkMode.HOST)
        assert [binding.container_port for binding in state.network_bindings] == [first, 8099, third]
        await eventually((here.sandbox(local) / "b").exists)
        expected = f"{first} {first} {first} {second} {second} {third} {first},{second},{third}\n"
        assert (here.sandbox(local) / "b").read_text() == expected
        here.restart()
        assert (await here.runtime.inspect(local.id, "main")).network_bindings == state.network_bindings


async def test_a_processs_streams_are_files_that_cannot_be_redirected(request: pytest.FixtureRequest) -> None:
    async with site(request, "process") as here:
        other = here.folder / "other"
        other.write_text("kept")
        local = here.task(f"mv stdout moved; ln -s {other} stdout; echo out; echo err >&2", confined=True)
        assert sorted(await here.output(local)) == ["err", "out"]
        sandbox = here.sandbox(local)
        assert ((sandbox / "moved").read_text(), (sandbox / "stderr").read_text()) == ("out\n", "err\n")
        assert other.read_text() == "kept"


async def test_the_files_are_bounded_and_go_on_under_another_supervisor(
    request: pytest.FixtureRequest,
) -> None:
    async with site(request, "process", logs=LogLimits(50_000, 2)) as here:
        local = here.task("mkfifo gate; read go <gate; seq 100000; echo last >&2")
        await here.start(local)
        gate = here.sandbox(local) / "gate"
        await eventually(gate.exists)
        supervisor = read_json(here.folder / "tasks" / local.id / "main/supervisor.json")
        assert supervisor is not None
        os.kill(supervisor["shared"]["pid"], signal.SIGKILL)
        gate.write_text("go\n")
        await here.until(local, lambda state: state.phase is Phase.STOPPED)
        kept = (here.sandbox(local) / "stdout").read_text()
        assert kept.startswith("[synod] the file was full") and kept.endswith("\n100000\n")
        assert len(kept) <= 100_000
        assert (here.sandbox(local) / "stderr").read_text() == "last\n"
