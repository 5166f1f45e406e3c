"""The agent against real nodes on virtual time: every way in which it, or the journal, may go away."""

import errno
import random
import shutil
import threading
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock, patch

import pytest
import trio
from structlog.testing import capture_logs
from trio.testing import MockClock

from agent.control.replica import InstanceReplica
from agent.decide.model import ContainerState, Phase
from agent.host import trees
from agent.host.folder import AgentFolder, FolderLocked
from cluster import keys
from cluster.fit.feasible import Need
from cluster.ops import TaskNotFound, set_instance_status, stop_task
from cluster.records import (
    Claim,
    ContainerDefinition,
    InstanceStatus,
    LastStatus,
    PortMapping,
    ResourceRequirement,
    StopCode,
)
from cluster.records.instances import Tunnel
from cluster.state import ClusterState
from journal.errors import SpaceFull
from journal.offers import LeaseRevoke, Offer
from journal.types import Revision
from schedulers.placement import Request, place
from tests.agent.world import CLUSTER, World, memory_runtime, world


async def test_a_task_goes_its_whole_way(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define(cpu=300, memory=200))
        view = await here.until_status(task, "RUNNING")
        assert here.left() == (700, 800, ())
        assert view.status is not None and view.status.containers[0].runtime_id == "1"
        runtime.finish(task, "main", exit_code=7)
        view = await here.until_status(task, "STOPPED")
        assert here.left() == (1000, 1000, ())
        assert view.status is not None and view.status.exit_code == 7
        assert view.status.stop_code is StopCode.ESSENTIAL_CONTAINER_EXITED
        assert runtime.starts == [(task, "main")]


async def test_a_stop_is_sigterm_then_sigkill(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        definition = await here.define()
        tasks = [await here.run_one(definition, seed) for seed in (1, 2)]
        for task in tasks:
            await here.until_status(task, "RUNNING")
        runtime.ignores_term.add((tasks[1], "main"))
        began = trio.current_time()
        for task in tasks:
            view = here.feed.state.task(CLUSTER, task)
            assert view is not None
            assert await stop_task(here.journal, view, now=1.0, reason="enough") is not None
            assert await stop_task(here.journal, view, now=1.0) is None, "a second stop says nothing new"
        view = await here.until_status(tasks[0], "STOPPED")
        assert trio.current_time() - began < 5
        assert view.status is not None
        assert (view.status.stop_code, view.status.stopped_reason) == (StopCode.USER_INITIATED, "enough")
        view = await here.until_status(tasks[1], "STOPPED")
        assert 30 <= trio.current_time() - began < 35
        assert view.status is not None and view.status.exit_code == 137
        assert here.left() == (1000, 1000, ())


async def test_a_restarted_agent_sends_no_second_sigterm(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        runtime.ignores_term.add((task, "main"))
        await stop_task(here.journal, await here.until_status(task, "RUNNING"), now=1.0)
        await trio.sleep(5)
        await agent.kill()
        await here.start_agent(runtime)
        await here.until_status(task, "STOPPED")
        assert runtime.signals == [(task, "main", False), (task, "main", True)]


async def test_what_runs_again_after_its_task_stopped_is_stopped_again(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        runtime.finish(task, "main", exit_code=3)
        await here.until_status(task, "STOPPED")
        await trio.sleep(5)
        for round in (1, 2):
            runtime.ignores_term = {(task, "main")} if round == 2 else set()
            began = trio.current_time()
            runtime.revive(task, "main")
            while runtime.look(task, "main").phase is Phase.RUNNING:  # noqa: ASYNC110
                await trio.sleep(0.1)
            assert trio.current_time() - began < (1 if round == 1 else 31)
        assert runtime.signals == [
            (task, "main", False),
            (task, "main", False),
            (task, "main", True),
        ]
        view = here.feed.state.task(CLUSTER, task)
        assert view is not None and view.status is not None
        assert view.status.exit_code == 3, "how the task ended stays as it was"


async def test_what_runs_again_while_its_task_runs_is_stopped_with_it(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        main = ContainerDefinition(name="main", command=("x",))
        side = ContainerDefinition(name="side", command=("x",), essential=False)
        task = await here.run_one(await here.define(main, side))
        await here.until_status(task, "RUNNING")
        runtime.finish(task, "side", exit_code=0)
        await trio.sleep(1)
        runtime.revive(task, "side")
        await trio.sleep(60)
        assert runtime.signals == [], "an operator may run it again"
        runtime.finish(task, "main", exit_code=4)
        await here.until_status(task, "STOPPED")
        assert runtime.signals == [(task, "side", False)]
        assert here.left() == (1000, 1000, ())


async def test_a_task_stopped_before_its_agent_saw_it_never_starts(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime, lease_ttl_s=3600.0)
        await here.until_connected()
        agent.agent.presence.journal._revoke = _nothing  # type: ignore[method-assign,assignment]
        await agent.kill()  # as SIGKILL does: its lease lives on
        task = await here.run_one(await here.define())
        view = here.feed.state.task(CLUSTER, task)
        assert view is not None
        await stop_task(here.journal, view, now=1.0)
        assert here.left() == (900, 900, ())
        await here.start_agent(runtime)
        view = await here.until_status(task, "STOPPED")
        assert runtime.starts == []
        assert here.left() == (1000, 1000, ())


async def _nothing(*_: Any) -> None:
    await trio.lowlevel.checkpoint()


async def test_a_task_that_cannot_start_says_why(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        why = "CannotStartContainerError: command not found: x"
        runtime.on_start = lambda *_: ContainerState(
            phase=Phase.STOPPED, exit_code=127, reason=why, failed_to_start=True
        )
        await here.start_agent(runtime)
        await here.until_connected()
        view = await here.until_status(await here.run_one(await here.define()), "STOPPED")
        assert view.status is not None
        assert view.status.stop_code is StopCode.TASK_FAILED_TO_START
        assert view.status.stopped_reason == why
        assert view.status.exit_code == 127
        assert here.left() == (1000, 1000, ())


async def test_a_task_says_why_the_machine_does_not_start_it(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        runtime.on_start = Mock(side_effect=OSError("Docker cannot be reached"))
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await trio.sleep(5)
        await here.now()
        status = (await here.until_status(task, "PENDING")).status
        assert status is not None and status.containers[0].reason == "Docker cannot be reached"
        runtime.on_start = None
        status = (await here.until_status(task, "RUNNING")).status
        assert status is not None and status.containers[0].reason is None


async def test_an_agent_in_trouble_gets_no_tasks_and_keeps_its_own(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        presence = (await here.start_agent(memory_runtime())).agent.presence
        await here.until_connected()
        definition = await here.define()
        task = await here.run_one(definition)
        request = Request(cluster=CLUSTER, need=Need(claim=Claim(cpu=1, memory=1)), count=1)
        presence.set_trouble("Docker cannot be reached")
        await trio.sleep(60)
        plan = place(await here.now(), request, random.Random(0))
        assert plan.unplaced and plan.why == "instance i-a cannot start tasks: Docker cannot be reached"
        assert presence.is_connected and presence.not_ready() == "Docker cannot be reached"
        await here.until_status(task, "RUNNING")
        presence.set_trouble("the disk is full", source="disk")
        assert presence.not_ready() == "the disk is full; Docker cannot be reached"
        presence.set_trouble("")
        assert presence.not_ready() == "the disk is full"
        presence.set_trouble("", source="disk")
        await trio.sleep(1)
        await here.now()
        await here.until_status(await here.run_one(definition), "RUNNING")


async def test_warnings_and_the_tunnel_reach_the_journal(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        presence = (await here.start_agent(memory_runtime())).agent.presence
        await here.until_connected()
        for link_mtu, warning in ((1500, "a; b"), (1400, "b")):
            presence.set_tunnel(Tunnel(link_mtu=link_mtu))
            presence.set_warning("b", source="second")
            presence.set_warning("a" if link_mtu == 1500 else "", source="first", lacks_room=link_mtu == 1500)
            await trio.sleep(10)
            [view] = (await here.now()).instances(CLUSTER)
            assert view.alive is not None and view.alive.record.warning == warning
            assert view.alive.record.lacks_room is (link_mtu == 1500)
            assert view.record.tunnel == Tunnel(link_mtu=link_mtu) and not presence.not_ready()


async def test_refused_services_reach_the_journal(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        presence = (await here.start_agent(memory_runtime())).agent.presence
        await here.until_connected()
        for services in (("service:web web:1",), ()):
            presence.set_refused_services(services)
            await trio.sleep(10)
            [view] = (await here.now()).instances(CLUSTER)
            assert view.alive.record.refused_services == services


async def test_who_has_filled_the_disk_is_known_until_it_has_room(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        for workload, fillers in (("a", {"a"}), ("b", {"a", "b"})):
            running = await here.start_agent(memory_runtime())
            presence = running.agent.presence
            presence.set_disk_short(True)
            await presence.has_connected.wait()
            await presence.tell_filler(workload)
            assert {*(await here.now()).disk_fillers(CLUSTER)} == fillers
            if workload == "a":
                await running.kill()
        with patch.object(presence, "journal", Mock(get=AsyncMock(side_effect=SpaceFull("full", 0, 1)))):
            await presence.tell_filler("c")  # returns all the same
        presence.set_disk_short(False)
        await trio.sleep(10)
        assert not (await here.now()).disk_fillers(CLUSTER)


async def test_tasks_outlive_their_agent(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        definition = await here.define()
        tasks = [await here.run_one(definition, seed) for seed in range(3)]
        for task in tasks:
            await here.until_status(task, "RUNNING")
        await agent.kill()
        await here.until(lambda state: not state.instances(CLUSTER)[0].connected)
        runtime.finish(tasks[0], "main", exit_code=3)
        assert [runtime.look(task, "main").phase for task in tasks[1:]] == [Phase.RUNNING] * 2
        again = await here.start_agent(runtime)
        view = await here.until_status(tasks[0], "STOPPED")
        assert view.status is not None and view.status.exit_code == 3, "what it missed is not lost"
        runtime.finish(tasks[1], "main")
        await here.until_status(tasks[1], "STOPPED")
        assert runtime.signals == []
        assert len(runtime.starts) == 3
        assert here.left() == (900, 900, ())
        now = again.folder.identity
        assert now == replace(agent.folder.identity, seen=now.seen, history=now.history)


async def test_tasks_outlive_the_journal_being_away(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path, nodes=3) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        definition = await here.define()
        one, other = [await here.run_one(definition, seed) for seed in range(2)]
        for task in (one, other):
            await here.until_status(task, "RUNNING")
        for number in (1, 2, 3):
            await here.nodes.kill(number)
        await trio.sleep(5)
        runtime.finish(one, "main", exit_code=4)
        await trio.sleep(150)
        assert runtime.look(other, "main").phase is Phase.RUNNING
        await here.nodes.start()
        view = await here.until_status(one, "STOPPED")
        assert view.status is not None and view.status.exit_code == 4
        assert runtime.signals == []
        await here.until_connected()
        third = await here.run_one(definition, 3)
        await here.until_status(third, "RUNNING")


async def test_an_agent_that_starts_while_the_journal_is_away_takes_back_what_runs(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        definition = await here.define()
        tasks = [await here.run_one(definition, seed) for seed in range(2)]
        for task in tasks:
            await here.until_status(task, "RUNNING")
        await agent.kill()
        await here.nodes.kill(1)
        await here.start_agent(runtime)
        await trio.sleep(100)
        assert [runtime.look(task, "main").phase for task in tasks] == [Phase.RUNNING] * 2
        runtime.finish(tasks[0], "main")
        await trio.sleep(10)
        await here.nodes.start(1)
        await here.until_status(tasks[0], "STOPPED")
        assert runtime.signals == []


async def test_a_lost_lease_is_replaced_and_tasks_do_not_notice(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        record = await here.journal.get(keys.alive(CLUSTER, "i-a"))
        assert record is not None and record.lease
        await here.journal.offer(Offer((LeaseRevoke(record.lease),)))
        await here.until(lambda state: not state.instances(CLUSTER)[0].connected)
        await here.until_connected()
        after = await here.journal.get(keys.alive(CLUSTER, "i-a"))
        assert after is not None and after.lease not in (0, record.lease)
        assert runtime.signals == []
        await here.until_status(task, "RUNNING")


async def test_draining_is_kept_when_the_agent_comes_back(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime, attrs={"zone": "a"})
        await here.until_connected()
        await set_instance_status(here.journal, CLUSTER, "i-a", InstanceStatus.DRAINING)
        await agent.kill()
        await here.start_agent(runtime, attrs={"zone": "b"})

        def is_updated(state: ClusterState) -> bool:
            registration = state.instances(CLUSTER)[0].registration
            return registration is not None and registration.record.attribute("zone") == "b"

        await here.until(is_updated)
        assert here.instance().status is InstanceStatus.DRAINING
        result = await here.run(await here.define())
        assert [failure.reason for failure in result.failures] == ["instance i-a is DRAINING, not ACTIVE"]


# -- what an agent refuses ------------------------------------------------------------


async def test_a_second_agent_on_the_same_folder_is_refused(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        await here.start_agent(memory_runtime())
        with pytest.raises(FolderLocked, match=r"in use by another agent \(pid \d+\)"):
            AgentFolder.open(tmp_path / "a", CLUSTER, "i-other")


async def test_a_copied_folder_is_noticed(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        first = await here.start_agent(memory_runtime())
        await here.until_connected()
        shutil.copytree(tmp_path / "a", tmp_path / "b")
        await here.start_agent(memory_runtime(), "b")
        assert "TakenOver: another agent registered as container instance i-a" in await first.failure()


async def test_a_journal_older_than_what_was_seen_is_refused(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        await agent.kill()
        folder = AgentFolder.open(tmp_path / "a", CLUSTER, "")
        folder.update(seen=Revision(10_000))
        folder.close()
        agent = await here.start_agent(runtime)
        failure = await agent.failure()
        assert failure.startswith("StaleState: the journal is at revision ")
        assert "has acted on revision 10000" in failure
        assert runtime.look(task, "main").phase is Phase.RUNNING
        assert runtime.signals == []


async def test_a_deregistered_instance_does_not_come_back(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        agent = await here.start_agent(memory_runtime())
        await here.until_connected()
        await agent.kill()
        await set_instance_status(here.journal, CLUSTER, "i-a", InstanceStatus.INACTIVE)
        agent = await here.start_agent(memory_runtime())
        assert "i-a was deregistered" in await agent.failure()


async def test_the_agent_of_a_deregistered_instance_stops_what_runs_and_says_so_before_it_ends(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        definition = await here.define()
        tasks = [await here.run_one(definition, seed) for seed in range(2)]
        for task in tasks:
            await here.until_status(task, "RUNNING")
            runtime.ignores_term.add((task, "main"))
        await agent.kill()
        await set_instance_status(here.journal, CLUSTER, "i-a", InstanceStatus.INACTIVE)
        view = (await here.now()).task(CLUSTER, tasks[0])
        assert view is not None
        await stop_task(here.journal, view, now=1.0, reason="forced")
        agent = await here.start_agent(runtime)
        assert "i-a was deregistered" in await agent.failure()
        assert [runtime.look(task, "main").phase for task in tasks] == [Phase.STOPPED] * 2
        state = await here.now()
        told = [view.status for view in state.tasks(CLUSTER, last=LastStatus.STOPPED) if view.status]
        reasons = {status.stopped_reason for status in told}
        assert reasons == {"forced", "Container instance was deregistered"}
        assert here.left() == (1000, 1000, ())


async def test_a_lease_lost_during_a_slow_stop_does_not_end_the_agent_of_a_deregistered_instance(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        view = await here.until_status(task, "RUNNING")
        runtime.ignores_term.add((task, "main"))
        await set_instance_status(here.journal, CLUSTER, "i-a", InstanceStatus.INACTIVE)
        await stop_task(here.journal, view, now=1.0)
        alive = await here.journal.get(keys.alive(CLUSTER, "i-a"))
        assert alive is not None
        await here.journal.offer(Offer((LeaseRevoke(alive.lease),)))
        view = await here.until_status(task, "STOPPED")
        assert view.status is not None and view.status.exit_code == 137
        assert "i-a was deregistered" in await agent.failure()
        assert not (await here.now()).instances(CLUSTER)[0].connected


async def test_what_cannot_be_remembered_is_not_acted_on_until_the_disk_takes_it(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        with capture_logs() as logs:
            agent = await here.start_agent(runtime)
            await here.until_connected()
            first = await here.run_one(await here.define())
            await here.until_status(first, "RUNNING")
            full = OSError(errno.ENOSPC, "No space left on device")
            monkeypatch.setattr("agent.supervision.redo.write_all", Mock(side_effect=full))
            second = await here.run_one(await here.define())
            runtime.finish(first, "main")
            await here.until_status(first, "STOPPED")
            await trio.sleep(100)
            assert (await here.now()).instances(CLUSTER)[0].connected and not agent.ended.is_set()
            assert runtime.starts == [(first, "main")]
            monkeypatch.undo()
            await here.until_status(second, "RUNNING")
        assert [log["action"] for log in logs if log["event"] == "machine.refused"] == ["remember"]


async def test_further_resources_and_ports_are_claimed_and_kept(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime, named={"GPU": 3}, ports=(22,))
        await here.until_connected()
        container = ContainerDefinition(
            name="main",
            port_mappings=(PortMapping(host_port=80),),
            resource_requirements=(ResourceRequirement(type="GPU", value="2"),),
        )
        definition = await here.define(container)
        task = await here.run_one(definition)
        refused = (await here.run(definition)).failures[0].instances["i-a"]
        assert refused.code == "RESOURCE:PORTS"
        await agent.kill()
        for less in ({"named": {"GPU": 1}, "ports": (22,)}, {"named": {"GPU": 3}, "ports": (22, 80)}):
            agent = await here.start_agent(runtime, **less)
            assert "ResourcesTaken" in await agent.failure()
        await here.start_agent(runtime, named={"GPU": 4}, ports=(23,))
        await here.until(lambda _: _further(here) == ({"GPU": 2}, [23, 80]))
        await here.until_status(task, "RUNNING")
        runtime.finish(task, "main")
        await here.until(lambda _: _further(here) == ({"GPU": 4}, [23]))


def _further(here: World) -> tuple[dict[str, int], list[int]]:
    capacity = here.instance().capacity
    assert capacity is not None
    return dict(capacity.record.resources), sorted(capacity.record.ports)


async def test_an_agent_may_not_offer_less_than_its_tasks_hold(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        await here.run_one(await here.define(cpu=600))
        await agent.kill()
        agent = await here.start_agent(runtime, cpu=500)
        assert "ResourcesTaken" in await agent.failure()
        await here.now()
        assert here.left() == (400, 900, ())
        await here.start_agent(runtime, cpu=2000)
        await here.until_connected()
        assert here.left() == (1400, 900, ())


async def test_an_agent_that_finds_less_than_its_tasks_hold_stays_as_large_as_it_was(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define(cpu=600))
        await agent.kill()
        agent = await here.start_agent(runtime, cpu=500, memory=2000, measured=["memory"])
        assert "ResourcesTaken" in await agent.failure(), "this much was asked for"
        agent = await here.start_agent(runtime, cpu=500, memory=2000, measured=["cpu", "memory"])
        await here.until(lambda _: here.left() == (400, 1900, ()))
        assert agent.agent.presence.room == (1000, 2000)
        await here.until_status(task, "RUNNING")
        runtime.finish(task, "main")
        await here.until_status(task, "STOPPED")
        await agent.kill()
        await here.start_agent(runtime, cpu=500, memory=2000, measured=["cpu", "memory"])
        await here.until(lambda _: here.left() == (500, 2000, ()))


async def test_an_orphan_is_stopped_after_a_consistent_read(
    tmp_path: Path, autojump_clock: MockClock
) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        with capture_logs() as logs, trio.fail_after(60):
            await here.journal.delete(keys.task(CLUSTER, "i-a", task))
            await runtime.changed(task, "main", runtime.look(task, "main"))
        assert runtime.signals == [(task, "main", False)]
        assert "task.orphaned" in [log["event"] for log in logs]


async def test_a_task_is_forgotten_once_although_the_tail_is_slow(
    tmp_path: Path, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Slow(InstanceReplica):
        async def _remember(self, revision: Revision) -> None:
            await trio.sleep(5)
            await super()._remember(revision)

    monkeypatch.setattr("agent.control.loop.InstanceReplica", Slow)
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime, keep_stopped_s=1.0)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        with capture_logs() as logs, trio.fail_after(300):
            runtime.finish(task, "main")
            while agent.folder.tasks():  # noqa: ASYNC110
                await trio.sleep(1)
        assert not [log for log in logs if log["event"].startswith("forget.")]


async def test_stopped_tasks_are_forgotten_in_the_end(tmp_path: Path, autojump_clock: MockClock) -> None:
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime, keep_stopped_s=60.0)
        await here.until_connected()
        task = await here.run_one(await here.define())
        view = await here.until_status(task, "RUNNING")
        runtime.finish(task, "main")
        await here.until_status(task, "STOPPED")
        began = trio.current_time()
        with capture_logs() as logs:
            await here.until(lambda state: state.task(CLUSTER, task) is None, within_s=200)
            assert trio.current_time() - began > 59
            with trio.fail_after(100):
                while agent.folder.tasks():  # noqa: ASYNC110
                    await trio.sleep(1)
        assert "task.orphaned" not in [log["event"] for log in logs]
        assert not agent.folder.task_folder(task).exists()
        assert here.left() == (1000, 1000, ())
        with pytest.raises(TaskNotFound):
            await stop_task(here.journal, view, now=1.0)


@pytest.mark.parametrize(("files", "size"), [(3, 1), (trees.FEW_ENTRIES, 0), (1, trees.FEW_BYTES + 1)])
async def test_only_a_large_folder_is_deleted_in_a_thread(tmp_path, autojump_clock, monkeypatch, files, size):
    threads, done, remove, token = [], trio.Event(), trees.remove, trio.lowlevel.current_trio_token()

    def noted(directory):
        threads.append(threading.current_thread())
        remove(directory)
        token.run_sync_soon(done.set)

    monkeypatch.setattr(trees, "remove", noted)
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        task = await here.run_one(await here.define())
        await here.until_status(task, "RUNNING")
        (work := agent.folder.task_folder(task) / "work").mkdir()
        (work / "link").symlink_to(tmp_path)
        for number in range(files):
            with (work / str(number)).open("wb") as file:
                file.truncate(size)
        runtime.finish(task, "main")
        await here.until_status(task, "STOPPED")
        assert await agent.agent.release(task) and not work.parent.exists()
        assert threading.current_thread() not in threads
        if size != 1:
            assert threads or any(agent.folder.path.glob("trash/*"))
            autojump_clock.autojump_threshold = float("inf")
            await done.wait()
            autojump_clock.autojump_threshold = 0
        assert len(threads) == (size != 1) and not any(agent.folder.path.glob("trash/*"))
