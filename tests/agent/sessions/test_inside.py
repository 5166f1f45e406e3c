"""``synod logs`` and ``synod exec`` on real tasks of both runtimes, as a person types them."""

import json
import os
import pty
import socket
import subprocess
from pathlib import Path

import pytest
import trio

from agent.client.follow import Selection
from agent.serve.task_metadata import PORT_FILE, listen_for_runtime
from cluster.ops import ClusterError
from cluster.records import ContainerDependency, DependencyCondition, LogConfiguration, PortMapping, StopCode
from cluster.records.tasks import SYNOD_STOPPED
from journal.program.logs import get_logger
from synod.cli.merged_logs import print_merged
from synod.local import LocalCluster
from tests.dockerd import Dockerd
from tests.harness.sets import long
from tests.support.agent.cluster import cluster as cluster
from tests.support.agent.cluster import console, container, start
from tests.support.agent.log_keeper import awslogs

RUNTIMES = pytest.mark.parametrize("runtime", ["process", "docker"])


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 4096)
    except OSError:
        return b""  # nobody is at its other end any more


@RUNTIMES
async def test_logs_and_commands(cluster: LocalCluster, runtime: str) -> None:
    async with console(cluster) as here:
        view = await here.run(runtime, container("main", "echo one; echo two; echo three; exec sleep 600"))
        short = view.id[:12]
        while not (await here.synod("logs", short))[1].endswith("three\n"):  # noqa: ASYNC110
            await trio.sleep(0.05)  # it runs, but has not written all of it yet
        code, out, err = await here.synod("logs", short, "--lines", "2")
        assert (code, out) == (0, "two\nthree\n"), err
        script = "echo $COLOUR $SYNOD_TASK; cat; echo oops >&2; exit 3"
        code, out, err = await here.synod("exec", short, "--", "sh", "-c", script, given=b"hello\n")
        assert (code, out, err) == (3, f"red {view.id}\nhello\n", "oops\n")
        code, out, err = await here.synod("exec", short, "--", "no-such-command")
        assert code in (126, 127)
        assert "no-such-command" in out + err
        assert "Traceback" not in out + err
        follower = start(here.command("logs", short, "--follow"), stdout=subprocess.PIPE)
        assert follower.stdout is not None
        said = await trio.to_thread.run_sync(follower.stdout.read, 14)
        await here.stop(view)
        rest, _ = await trio.to_thread.run_sync(follower.communicate)
        assert (said + rest, follower.returncode) == (b"one\ntwo\nthree\n", 0), "it ends when the task does"
        code, out, err = await here.synod("exec", short, "--", "true")
        assert code == 1
        assert "Traceback" not in err and "run" in err, err
        assert await here.synod("logs", short) == (0, "one\ntwo\nthree\n", "")
        # Its agent is asked, as from any other machine.
        assert await here.synod("logs", short, "--since", "1h") == (0, "one\ntwo\nthree\n", "")
        assert await here.synod("logs", short, "--since", "1h", "-n", "2") == (0, "two\nthree\n", "")


@RUNTIMES
async def test_a_container_is_told_of_itself(cluster: LocalCluster, runtime: str) -> None:
    paths = ("", "/task", "/stats", "/task/stats", "/else")
    asks = [
        f"busybox wget -qO- $ECS_CONTAINER_METADATA_URI_V4{path} 2>&1 || echo none; echo" for path in paths
    ]
    stats_there = "busybox wget -qO- $ECS_CONTAINER_METADATA_URI_V4/task/stats | busybox grep -q memory_stats"
    waits = f"until {stats_there}; do busybox sleep 0.1; done"  # there are none before the agent sees it run
    async with console(cluster) as here:
        script = "; ".join((waits, *asks, "echo end; exec sleep 600"))
        logs = LogConfiguration(
            log_driver="awslogs", options={"awslogs-group": "own", "awslogs-stream-prefix": "p"}
        )
        ports = (PortMapping(container_port=80, host_port=0),)
        view = await here.run(runtime, container("main", script, log_configuration=logs, port_mappings=ports))
        while "end" not in (said := (await here.synod("logs", view.id))[1]):  # noqa: ASYNC110
            await trio.sleep(0.05)
        own, task, stats, all_stats, other = said.split("\n")[:5]
        told = json.loads(own)
        assert told["Name"] == "main" and told["Labels"]["com.amazonaws.ecs.container-name"] == "main"
        assert json.loads(task)["TaskARN"].endswith(f"task/default/{view.id}")
        assert [each["ContainerARN"] for each in json.loads(task)["Containers"]] == [told["ContainerARN"]]
        assert json.loads(stats)["memory_stats"]["usage"] > 0
        assert list(json.loads(all_stats)) == [told["DockerId"]]
        assert json.loads(all_stats)[told["DockerId"]]["precpu_stats"] == json.loads(stats)["cpu_stats"]
        assert json.loads(task)["AvailabilityZone"]
        assert told["LogOptions"]["awslogs-stream"] == f"p/main/{view.id}"
        assert [(port["ContainerPort"], port["HostPort"] > 1024) for port in told["Ports"]] == [(80, True)]
        assert len(told["Networks"][0]["IPv4Addresses"]) == (runtime == "docker")
        assert "404" in other
        await here.stop(view)


async def test_a_wrong_container_is_an_error_from_another_machine_too(cluster: LocalCluster) -> None:
    async with console(cluster) as here:
        view = await here.run("process", container("main", "exec sleep 600"))
        with pytest.raises(ClusterError, match="no container mian, only main"):
            selection = Selection("mian", 0, None, follow=False, is_one_task=True)
            await print_merged(here.journal, here.feed, None, lambda _: [view], selection)
        await here.stop(view)


async def test_the_address_stays_when_an_agent_starts_again(tmp_path: Path) -> None:
    sockets, first = await listen_for_runtime(tmp_path, "process", "127.0.0.1", get_logger())
    await sockets[0].aclose()
    sockets, again = await listen_for_runtime(tmp_path, "process", "127.0.0.1", get_logger())
    assert again == first and first["ECS_CONTAINER_METADATA_URI_V4"].startswith("http://127.0.0.1:")
    others, other = await listen_for_runtime(tmp_path, "process", "127.0.0.1", get_logger())
    assert other != first, "somebody else has the port"
    for each in (*sockets, *others):
        await each.aclose()
    assert await listen_for_runtime(tmp_path, "process", "", get_logger()) == ([], {})


async def test_each_runtime_keeps_its_own_port_beginning_with_that_of_an_earlier_release(
    tmp_path: Path,
) -> None:
    async def ports() -> list[int]:
        hosts = {"process": "127.0.0.1", "docker": "127.0.0.2"}
        sockets = [(await listen_for_runtime(tmp_path, *each, get_logger()))[0][0] for each in hosts.items()]
        found = [each.socket.getsockname()[1] for each in sockets]
        for each in sockets:
            await each.aclose()
        return found

    with await trio.to_thread.run_sync(socket.create_server, ("127.0.0.2", 0)) as squatter:
        earlier = squatter.getsockname()[1]
        (tmp_path / PORT_FILE).write_text(json.dumps({"port": earlier}))
        first = await ports()
    assert first[0] == earlier != first[1] and await ports() == first


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_a_command_may_have_a_terminal(cluster: LocalCluster, runtime: str) -> None:
    async with console(cluster) as here:
        view = await here.run(runtime, container("main", "exec sleep 600"))
        ours, theirs = pty.openpty()
        words = here.command(
            "exec", view.id, "--", "sh", "-c", "[ -t 0 ] && [ -t 1 ] && read x && echo got $x"
        )
        process = start(words, stdin=theirs, stdout=theirs, stderr=theirs)
        os.close(theirs)
        os.write(ours, b"word\r" if runtime == "docker" else b"word\n")
        try:
            await trio.to_thread.run_sync(process.wait, abandon_on_cancel=True)
        finally:
            process.kill()
        said = b""
        while b"got" not in said and (data := _read(ours)):
            said += data
        os.close(ours)
        assert process.returncode == 0, said.decode()
        assert b"got word" in said
        await here.stop(view)


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_several_containers_in_their_order(cluster: LocalCluster, runtime: str) -> None:
    async with console(cluster) as here:
        success, start = (
            (ContainerDependency(container_name=name, condition=condition),)
            for name, condition in (("init", DependencyCondition.SUCCESS), ("app", DependencyCondition.START))
        )
        stops = "trap 'echo {0} stops; exit 0' TERM; echo {0} runs; while :; do sleep 0.1; done"
        view = await here.run(
            runtime,
            container("init", "echo init; exit 0", essential=False),
            container("app", stops.format("app"), depends_on=success),
            container("proxy", stops.format("proxy"), depends_on=start),
        )
        assert view.status is not None and view.last_status == "RUNNING", view.status
        by_name = {c.name: c for c in view.status.containers}
        assert (by_name["init"].last_status, by_name["init"].exit_code) == ("STOPPED", 0)
        code, _, err = await here.synod("exec", view.id, "--", "true")
        assert code == 1 and "--container: init, app, proxy" in err
        assert (await here.synod("exec", view.id, "--container", "app", "--", "true"))[0] == 0
        for name in ("app", "proxy"):
            while "runs" not in (await here.synod("logs", view.id, "--container", name))[1]:  # noqa: ASYNC110
                await trio.sleep(0.05)
        after = await here.stop(view)
        assert after.status is not None
        assert [c.exit_code for c in after.status.containers] == [0, 0, 0]
        code, said, _ = await here.synod("logs", view.id, "--container", "app")
        assert code == 0 and said.startswith("app runs\n") and said.endswith("app stops\n"), said


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_a_dependency_that_fails_ends_the_task(cluster: LocalCluster, runtime: str) -> None:
    async with console(cluster) as here:
        success = (ContainerDependency(container_name="init", condition=DependencyCondition.SUCCESS),)
        view = await here.run(
            runtime,
            container("init", "exit 7", essential=False),
            container("app", "echo ran", depends_on=success),
        )
        assert view.status is not None and view.last_status == "STOPPED"
        assert view.status.stop_code is StopCode.TASK_FAILED_TO_START
        assert view.status.stopped_reason == (
            "CannotStartContainerError: container app depends on init SUCCESS, which exited with code 7"
        )
        assert (await here.synod("logs", view.id))[1] == ""


async def test_down_stops_containers_and_up_reports_them(cluster: LocalCluster, docker: Dockerd) -> None:
    async with console(cluster) as here:
        view = await here.run("docker", container("main", "exec sleep 600"))
        await trio.to_thread.run_sync(lambda: cluster.stop(only=["agent-2"]))
        await trio.to_thread.run_sync(cluster.start_agent, 2)
        after = await here.until(view.id, "STOPPED")
        assert after.status is not None and after.status.exit_code is None
        assert after.status.stopped_reason == SYNOD_STOPPED


async def follow_until(command: list[str], word: bytes) -> str:
    """Run a follower until a line begins with ``word``; return its first line."""
    with start(command, stdout=subprocess.PIPE) as follower:

        def read() -> str:
            assert follower.stdout is not None
            first = line = follower.stdout.readline()
            while line.split()[:1] != [word]:
                assert line, "the follower has ended"
                line = follower.stdout.readline()
            return first.decode().strip()

        try:
            return await trio.to_thread.run_sync(read, abandon_on_cancel=True)
        finally:
            follower.kill()


@pytest.mark.parametrize(("half", "last"), [(600, 1600), long(15_000, 40_000)])
@pytest.mark.parametrize(("runtime", "agent"), [long("process", 1), ("docker", 2)])
async def test_a_local_log_is_read_whole_without_its_agent(
    cluster: LocalCluster, runtime: str, agent: int, tmp_path: Path, half: int, last: int
) -> None:
    """Half of it is in the agent's store and half in the buffer, where the engine's files rotate."""
    padding, asked = " " + "x" * (10_000_000 // (last - half)), last * 3 // 4
    rest = f"seq {half + 1} {last} | sed 's/$/{padding}/'"
    script = f"exec 2>/dev/null; sleep 600 & echo $!; seq {half}; wait; {rest}; exec sleep 600"
    expected = [f"{number}{padding if number > half else ''}" for number in range(1, last + 1)]
    async with console(cluster) as here:
        task = await here.run(runtime, container("main", script, log_configuration=awslogs()))
        since = "logs", task.id, "--since", "1h"  # read as the tasks of a service are
        gate = await follow_until(here.command(*since, "-f"), b"%d" % half)
        tell = "exec", task.id, "--", "sh", "-c", f"kill {gate}"
        await trio.to_thread.run_sync(cluster.kill_agent, agent)
        with (tmp_path / "out").open("wb") as out:
            follower = start(here.command("logs", task.id, "-f"), stdout=out.fileno())
        try:
            assert (await here.synod(*tell))[0] == 0
            await follow_until(here.command(*since, "-f", "-n", "1"), b"%d" % last)
            code, text, err = await here.synod(*since, "-n", str(asked))
            assert (code, err) == (0, "") and text.splitlines() == expected[-asked:]
            await trio.to_thread.run_sync(cluster.start_agent, agent)
            await here.stop(task)
            assert await trio.to_thread.run_sync(follower.wait, abandon_on_cancel=True) == 0
        finally:
            follower.kill()
            follower.wait()
    assert (tmp_path / "out").read_text().splitlines() == [gate, *expected]
