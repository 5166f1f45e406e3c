"""The executor API of real agents, with processes and with Docker."""

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import httpx
import pytest
import trio

from agent.executors.host import NOTE
from agent.executors.ledger import PENDING_MAX, UNACKNOWLEDGED_MAX
from agent.executors.wire import STATUS_BYTES_MAX
from agent.host.cgroups import Cgroups
from agent.host.folder import AgentFolder
from cluster.kinds import Kind
from cluster.ops import stop_task
from cluster.records import NetworkMode
from cluster.records.frameworks import EXECUTORS, FrameworkMessage
from journal.offers import Delete, DeleteRange, Offer, prefix_range
from synod.local import LocalCluster
from tests.agent.executors.puppets import FRAMEWORK, Events, Puppet, eventually, place_puppet, status
from tests.dockerd import Dockerd
from tests.harness.sets import long
from tests.support.agent.cluster import CLUSTER, DEADLINE_S, Console, console
from tests.support.agent.prepared import prepared

pytestmark = pytest.mark.system


both = pytest.mark.parametrize("runtime", ["process", "docker"])
AGENTS = {"process": 1, "docker": 2}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory, docker: Dockerd) -> Iterator[LocalCluster]:
    folder = tmp_path_factory.mktemp("executors")
    for each in (folder, *folder.parents[:2]):  # for a tenant's process
        each.chmod(each.stat().st_mode | 0o011)
    local = LocalCluster.create(folder, nodes=1, agent_args=("--pull", "prefer-cached"))
    try:
        local.start()
        local.wait_ready(DEADLINE_S)
        local.start_agent(1, 4096, 4096)
        local.start_agent(2, 4096, 4096, docker_socket=str(docker.socket))
        local.wait_agents(DEADLINE_S)
        yield local
    finally:
        local.stop()


@asynccontextmanager
async def running(
    cluster: LocalCluster, docker: Dockerd, runtime: str = "process", **options: Any
) -> AsyncIterator[Puppet]:
    async with console(cluster) as here:
        puppet = await place_puppet(here, runtime, **options)
        await puppet.connect(docker)
        yield puppet
        await ask_to_stop(puppet, puppet.name)


async def ask_to_stop(puppet: Puppet, task: str) -> None:
    if not puppet.view(task).stopped:
        await stop_task(puppet.console.journal, puppet.view(task), now=time.time())


async def start_task(puppet: Puppet, events: Events, task_id: str, **options: Any) -> str:
    task = await puppet.launch(task_id, **options)
    assert (await events.next("LAUNCH"))["task"]["task_id"] == {"value": task_id}
    await say(puppet, events, task_id, "RUNNING")
    await puppet.console.until(task, "RUNNING")
    return task


async def say(puppet: Puppet, events: Events, task_id: str, state: str, **fields: Any) -> dict[str, Any]:
    sent = await puppet.update(task_id, state, **fields)
    assert await events.next("ACKNOWLEDGED") == {"task_id": {"value": task_id}, "uuid": sent["uuid"]}
    return sent


async def reason_of(here: Console, task: str) -> str:
    view = await here.until(task, "STOPPED")
    assert view.observed is not None
    return view.observed.record.stopped_reason or ""


def pid_of(puppet: Puppet) -> int:
    observed = puppet.view(puppet.name).observed
    assert observed is not None
    return int(observed.record.containers[0].runtime_id or "")


async def restart_agent(cluster: LocalCluster, runtime: str) -> None:
    await trio.to_thread.run_sync(cluster.kill_agent, AGENTS[runtime])
    await trio.to_thread.run_sync(cluster.start_agent, AGENTS[runtime])


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_one_executor_runs_many_tasks(cluster: LocalCluster, docker: Dockerd, runtime: str) -> None:
    async with running(cluster, docker, runtime) as puppet, puppet.subscribed() as events:
        here, agent = puppet.console, {"value": puppet.instance.id}
        assert EXECUTORS in puppet.instance.attributes
        assert puppet.environment["MESOS_FRAMEWORK_ID"] == FRAMEWORK
        assert puppet.environment["MESOS_EXECUTOR_ID"] == puppet.name
        assert "MESOS_CHECKPOINT" not in puppet.environment
        hello = await events.next("SUBSCRIBED")
        assert hello["executor_info"]["executor_id"] == {"value": puppet.name}
        assert hello["executor_info"]["data"] == "aGk="
        assert hello["framework_info"]["id"] == {"value": FRAMEWORK}
        assert hello["agent_info"]["id"] == agent

        first, second = [await start_task(puppet, events, name) for name in ("a/ü", "b")]
        state = (await puppet.request("GET", "/state")).json()
        assert [each["id"] for each in state["frameworks"][0]["executors"][0]["tasks"]] == ["a/ü", "b"]
        assert "ready" in await puppet.log(first)
        assert "ready" in (await here.synod("logs", first))[1]
        assert (await here.synod("exec", first, "--", "sh", "-c", "echo $SYNOD_TASK"))[
            1
        ].strip() == puppet.name

        result = {"data": "cmVzdWx0", "labels": {"labels": [{"key": "wallTime", "value": "1"}]}}
        sent = await say(puppet, events, "a/ü", "FINISHED", **result)
        recorded = (await puppet.statuses(first))[-1]  # it was acknowledged, so it is there
        assert recorded == {**recorded, **sent, "agent_id": agent, "source": "SOURCE_EXECUTOR"}
        await say(puppet, events, "a/ü", "FINISHED")  # as toil does
        await say(puppet, events, "b", "FAILED", message="no\nluck")
        assert await reason_of(here, second) == "TASK_FAILED: no luck"
        done = (await here.until(first, "STOPPED")).observed
        assert done is not None and done.record.exit_code == 0
        assert await puppet.states(first) == ["RUNNING", "FINISHED"]

        again = await start_task(puppet, events, "b")  # a framework may use an id again
        await ask_to_stop(puppet, again)
        assert await events.next("KILL") == {"task_id": {"value": "b"}}
        await say(puppet, events, "b", "KILLED")
        await here.until(again, "STOPPED")
        assert await puppet.states(again) == ["RUNNING", "KILLED"]
        assert puppet.view(puppet.name).last_status == "RUNNING"


@both
async def test_only_the_executor_speaks_and_only_for_its_tasks(
    cluster: LocalCluster, docker: Dockerd, runtime: str
) -> None:
    async with running(cluster, docker, runtime) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        task = await start_task(puppet, events, "a")
        call = puppet.body("UPDATE", status=status("a", "FAILED"))
        async with httpx.AsyncClient(trust_env=False, verify=False) as stranger:
            url = f"http://{puppet.environment['MESOS_AGENT_ENDPOINT']}/api/v1/executor"
            assert (await stranger.post(url, json=call)).status_code == 403
        host, _, port = puppet.environment["MESOS_AGENT_ENDPOINT"].partition(":")
        async with await trio.open_tcp_stream(host, int(port)) as silent:  # nothing of a stranger is read
            assert await Events(silent).until(b"\r\n") == b"HTTP/1.1 403 Forbidden"

        other = await place_puppet(puppet.console, runtime)
        await other.connect(docker)
        assert (await other.request("POST", "/api/v1/executor", json=call)).status_code == 403
        assert (await other.call("UPDATE", status=status("a", "FAILED"))).status_code == 403
        assert (await other.request("POST", "/api/v1/executor", json=puppet.body("HEARTBEAT"))).is_error
        await ask_to_stop(other, other.name)
        assert await puppet.states(task) == ["RUNNING"]


async def test_bad_calls_are_refused_and_harm_nothing(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        task = await start_task(puppet, events, "a")
        path, protobuf = "/api/v1/executor", {"content-type": "application/x-protobuf"}
        assert (await puppet.request("POST", path, content=b"{")).status_code == 400
        assert (await puppet.request("POST", path, headers=protobuf)).status_code == 415
        assert (await puppet.request("GET", path)).status_code == 405
        assert (await puppet.request("GET", "/files")).status_code == 404
        assert (await puppet.request("GET", "/slave(1)/state.json")).status_code == 200
        large = status("a", "FINISHED", data="A" * STATUS_BYTES_MAX)
        assert (await puppet.call("UPDATE", status=large)).status_code == 413
        await say(puppet, events, "a", "FINISHED", data="A" * (STATUS_BYTES_MAX - 1000))
        assert await puppet.states(task) == ["RUNNING", "FINISHED"]


async def test_messages_go_both_transports(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker) as puppet:
        journal = puppet.console.journal
        inbox = Kind.FRAMEWORK_MESSAGE.key(CLUSTER, puppet.instance.id, puppet.name)
        await journal.put(inbox + b"1", FrameworkMessage(data="MQ==").pack())
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            assert await events.next("MESSAGE") == {"data": "MQ=="}
            await journal.put(inbox + b"2", FrameworkMessage(data="Mg==").pack())
            assert await events.next("MESSAGE") == {"data": "Mg=="}
        assert not (await journal.scan(*prefix_range(inbox))).items
        assert (await puppet.call("MESSAGE", data="Mw==")).status_code == 202
        assert [each.data for each in await eventually(lambda: puppet.outbox(puppet.name))] == ["Mw=="]


async def test_updates_wait_for_a_framework_that_does_not_acknowledge(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        task, other = [await start_task(puppet, events, name) for name in "ab"]
        for _ in range(UNACKNOWLEDGED_MAX - 1):
            await say(puppet, events, "a", "RUNNING")
        where = (CLUSTER, puppet.instance.id)
        await puppet.console.journal.put(
            Kind.FRAMEWORK_MESSAGE.key(*where, puppet.name, "1"), FrameworkMessage().pack()
        )
        await events.next("MESSAGE")  # so the agent's tail has all of them
        held = await puppet.update("a", "RUNNING")
        await say(puppet, events, "b", "RUNNING")
        acknowledge = DeleteRange(*prefix_range(Kind.EXECUTOR_EVENT.key(*where, task)))
        await puppet.console.journal.offer(Offer((acknowledge,)))
        assert (await events.next("ACKNOWLEDGED"))["uuid"] == held["uuid"]

        # The framework is done with a task that was given up: no more of it may be left in the journal.
        await puppet.console.journal.offer(Offer((Delete(Kind.LAUNCH.key(*where, other)),)))
        await say(puppet, events, "b", "FINISHED")
        await puppet.console.until(other, "STOPPED")
        assert await puppet.states(other) == ["RUNNING", "RUNNING"]


async def test_an_executor_with_too_many_updates_can_subscribe_again(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet:
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            task = await start_task(puppet, events, "a")
        sent = [*(status("a", "RUNNING") for _ in range(PENDING_MAX + 1)), status("a", "FINISHED")]
        async with puppet.subscribed(unacknowledged_updates=[{"status": each} for each in sent]):
            await puppet.console.until(task, "STOPPED")
        assert await puppet.states(task) == [*["RUNNING"] * (1 + PENDING_MAX), "FINISHED"]


async def test_an_update_outlives_the_journal_and_the_agent(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker, checkpoint=True) as puppet:
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            task = await start_task(puppet, events, "a")
            await trio.to_thread.run_sync(cluster.kill_node, 1)
            sent = await puppet.update("a", "FINISHED")
        await restart_agent(cluster, "process")
        await puppet.until_served()
        async with puppet.subscribed() as events:  # pymesos does not repeat its updates
            await events.next("SUBSCRIBED")
            await trio.to_thread.run_sync(cluster.start_node, 1)
            assert (await events.next("ACKNOWLEDGED"))["uuid"] == sent["uuid"]
        assert await puppet.states(task) == ["RUNNING", "FINISHED"]
        await puppet.console.until(task, "STOPPED")
        await trio.to_thread.run_sync(cluster.wait_agents, DEADLINE_S)


@pytest.mark.parametrize("runtime", ["process", long("docker")])
async def test_after_a_crash_of_the_agent_nothing_is_lost_or_launched_twice(
    cluster: LocalCluster, docker: Dockerd, runtime: str
) -> None:
    async with running(cluster, docker, runtime, checkpoint=True) as puppet:
        assert puppet.environment["MESOS_CHECKPOINT"] == "1"
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            ends, killed = [await start_task(puppet, events, name) for name in ("ends", "killed")]
            old = await say(puppet, events, "ends", "RUNNING")
            silent = await puppet.launch("silent")
            listed = (await events.next("LAUNCH"))["task"]
            missed = await puppet.launch("missed")
            await events.next("LAUNCH")
        await ask_to_stop(puppet, killed)
        waiting = await puppet.launch("waiting")
        await restart_agent(cluster, runtime)
        await puppet.until_served()
        new = status("ends", "FINISHED")
        updates = [{"status": old}, {"status": new}]
        async with puppet.subscribed(unacknowledged_tasks=[listed], unacknowledged_updates=updates) as events:
            await events.next("SUBSCRIBED")
            heard = [await events.any() for _ in range(4)]
            assert sorted((kind, body.get("task", body)["task_id"]["value"]) for kind, body in heard) == [
                ("ACKNOWLEDGED", "ends"),
                ("ACKNOWLEDGED", "ends"),
                ("KILL", "killed"),
                ("LAUNCH", "waiting"),
            ]
            for name, task in (("silent", silent), ("waiting", waiting), ("killed", killed)):
                await say(puppet, events, name, "FINISHED")
                await puppet.console.until(task, "STOPPED")
        assert await puppet.states(ends) == ["RUNNING", "RUNNING", "FINISHED"]
        assert await puppet.states(silent) == ["FINISHED"]
        assert "without this task" in await reason_of(puppet.console, missed)
        assert await puppet.states(missed) == ["LOST"]
        await trio.to_thread.run_sync(cluster.wait_agents, DEADLINE_S)


async def test_without_checkpointing_the_tasks_say_why_they_ended(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet:
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            task = await start_task(puppet, events, "a")
            await trio.to_thread.run_sync(cluster.kill_agent, 1)
        os.killpg(pid_of(puppet), signal.SIGKILL)  # as pymesos does: it has a process group of its own
        await trio.to_thread.run_sync(cluster.start_agent, 1)
        await puppet.console.until(puppet.name, "STOPPED")
        assert await puppet.states(task) == ["RUNNING", "LOST"]
        assert "does not set checkpoint" in await reason_of(puppet.console, task)
        await trio.to_thread.run_sync(cluster.wait_agents, DEADLINE_S)


async def test_a_task_is_lost_with_its_machine_even_if_its_ledger_is(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet:
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            tasks = [await start_task(puppet, events, name) for name in "ab"]
            await trio.to_thread.run_sync(cluster.kill_agent, 1)
        os.killpg(pid_of(puppet), signal.SIGKILL)
        with closing(AgentFolder.open(cluster.agent_folder(1), CLUSTER, "")) as folder:
            written = folder.tasks()
            folder.write(*(replace(written[task], boot="earlier") for task in (puppet.name, *tasks)))
            (folder.task_folder(tasks[0]) / NOTE).unlink()
        await trio.to_thread.run_sync(cluster.start_agent, 1)
        for task in (*tasks, puppet.name):
            assert await reason_of(puppet.console, task) == "The machine was restarted"


async def reboot(cluster: LocalCluster, puppet: Puppet, task: str, *, leaves_no_trace: bool = False) -> None:
    await trio.to_thread.run_sync(cluster.kill_agent, 1)
    with closing(AgentFolder.open(cluster.agent_folder(1), CLUSTER, "")) as folder:
        written = folder.tasks()
        folder.write(*(replace(written[each], boot="earlier") for each in (puppet.name, task)))
        if leaves_no_trace:
            container = folder.task_folder(puppet.name) / "main"
            os.killpg(pid_of(puppet), signal.SIGKILL)
            await eventually(trio.Path(container / "exit.json").exists)
            folder.checkpoint()()
            shutil.rmtree(container)
    await trio.to_thread.run_sync(cluster.start_agent, 1)


async def test_an_executor_that_runs_after_a_reboot_has_lost_its_tasks(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet:
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            task = await start_task(puppet, events, "a")
        await reboot(cluster, puppet, task)
        await puppet.until_served()
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            await start_task(puppet, events, "b")  # no KILL comes first
            await puppet.console.until(task, "STOPPED")
            assert await puppet.states(task) == ["RUNNING", "LOST"]


async def test_an_executor_that_has_subscribed_is_never_started_again(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet:
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            task = await start_task(puppet, events, "a")
        await reboot(cluster, puppet, task, leaves_no_trace=True)
        assert await reason_of(puppet.console, puppet.name) == "The machine was restarted"
        assert await puppet.states(task) == ["RUNNING", "LOST"]


async def test_tasks_end_with_their_executor(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker, grace_s=600) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        obeys, stays = [await start_task(puppet, events, name) for name in "ab"]
        await ask_to_stop(puppet, puppet.name)
        await events.next("SHUTDOWN")
        await say(puppet, events, "a", "KILLED")  # in its grace period it gets no signal
        os.killpg(pid_of(puppet), signal.SIGKILL)
        await puppet.console.until(puppet.name, "STOPPED")
        assert await puppet.states(obeys) == ["RUNNING", "KILLED"]
        assert await puppet.states(stays) == ["RUNNING", "FAILED"]
        late = await puppet.launch("c")
        for task in (stays, late):
            assert await reason_of(puppet.console, task) == "ExecutorEndedError: the executor was shut down"


async def test_a_task_that_is_stopped_before_its_launch_is_never_launched(
    cluster: LocalCluster, docker: Dockerd
) -> None:
    async with running(cluster, docker) as puppet:
        task = await puppet.launch("a")

        async def is_waiting() -> bool:
            return '"id":"a"' in (await puppet.request("GET", "/state")).text

        await eventually(is_waiting)
        await ask_to_stop(puppet, task)
        await puppet.console.until(task, "STOPPED")
        assert await puppet.states(task) == ["KILLED"]
        async with puppet.subscribed() as events:
            await events.next("SUBSCRIBED")
            await start_task(puppet, events, "b")


@pytest.mark.parametrize(
    ("runtime", "options", "why"),
    [
        ("process", {"script": "exit 3"}, "the executor exited with code 3"),
        ("docker", {"network_mode": NetworkMode.NONE}, "needs the network mode host or bridge"),
        ("process", {"confined": True, "pid_mode": "host"}, "pidMode"),
    ],
)
async def test_the_tasks_of_an_executor_that_fails_say_why(
    cluster: LocalCluster, runtime: str, options: dict[str, Any], why: str
) -> None:
    async with console(cluster) as here:
        puppet = await place_puppet(here, runtime, **options)
        assert why in await reason_of(here, await puppet.launch("a"))
        await here.until(puppet.name, "STOPPED")


async def test_a_tenants_executor_is_confined(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker, confined=True) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        await start_task(puppet, events, "a")
        assert (await trio.Path(f"/proc/{pid_of(puppet)}").stat()).st_uid != 0


@both
async def test_limits_grow_and_shrink_with_the_tasks(
    cluster: LocalCluster, docker: Dockerd, runtime: str
) -> None:
    async with running(cluster, docker, runtime, memory=64) as puppet, puppet.subscribed() as events:
        groups = Cgroups.find(puppet.instance.id)
        assert isinstance(groups, Cgroups), groups
        top, name = ("memory", "memory.limit_in_bytes") if groups.version == 1 else ("", "memory.max")
        group = Path("/sys/fs/cgroup", top, groups.base, puppet.name)

        def limits_mib() -> set[int]:
            return {int(file.read_text()) >> 20 for file in group.rglob(name)}

        async def has_shrunk() -> bool:
            return limits_mib() == {164}

        await events.next("SUBSCRIBED")
        assert limits_mib() == {64}
        await start_task(puppet, events, "a", memory=100)
        await puppet.launch("b", memory=200)
        await events.next("LAUNCH")
        assert limits_mib() == {364}
        await say(puppet, events, "b", "FINISHED")
        await eventually(has_shrunk)


@pytest.fixture
def impatient(request: pytest.FixtureRequest, cluster: LocalCluster) -> Iterator[None]:
    """Run the agent of processes with one time limit at 0."""
    hurries = f"from agent.executors import limits; limits.{request.param} = 0"
    cluster.kill_agent(1)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(cluster, "_command", lambda _name, words: prepared(hurries, *words))
        cluster.start_agent(1)
    cluster.wait_agents(DEADLINE_S)
    yield
    cluster.kill_agent(1)
    cluster.start_agent(1)
    cluster.wait_agents(DEADLINE_S)


@pytest.mark.parametrize("impatient", ["SUBSCRIBE_S"], indirect=True)
@pytest.mark.usefixtures("impatient")
async def test_an_executor_that_does_not_subscribe_is_stopped(cluster: LocalCluster) -> None:
    async with console(cluster) as here:
        puppet = await place_puppet(here)
        for task in (await puppet.launch("a"), puppet.name):
            assert "did not subscribe within" in await reason_of(here, task)


@pytest.mark.parametrize("impatient", ["KILL_S"], indirect=True)
@pytest.mark.usefixtures("impatient")
async def test_an_executor_that_ignores_kill_is_stopped(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        killed, other = [await start_task(puppet, events, name) for name in "ab"]
        await ask_to_stop(puppet, killed)
        assert "did not end task a within" in await reason_of(puppet.console, puppet.name)
        assert await puppet.states(killed) == ["RUNNING", "KILLED"]
        assert await puppet.states(other) == ["RUNNING", "FAILED"]


def test_an_agent_without_executors_does_not_load_their_code() -> None:
    script = "import sys, agent.main; print(*sorted(it for it in sys.modules if 'agent.executors.' in it))"
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "\n"


async def test_an_executor_over_its_disk_ends_with_its_tasks(cluster: LocalCluster, docker: Dockerd) -> None:
    async with running(cluster, docker, disk=1) as puppet, puppet.subscribed() as events:
        await events.next("SUBSCRIBED")
        task = await start_task(puppet, events, "a")
        work = cluster.agent_folder(1) / "tasks" / puppet.name / "main" / "work"
        (work / "big").write_bytes(os.urandom(3 << 20))
        assert "its limit is 2 MiB" in await reason_of(puppet.console, puppet.name)
        assert (await puppet.statuses(task))[-1]["reason"] == "REASON_CONTAINER_LIMITATION_DISK"
