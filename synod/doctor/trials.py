"""Runs a trial task on one instance for each runtime and kind of network, and tries its network.

A trial task only waits, so it needs no registry and no tools. This process enters its network to query its
resolvers and to listen at its port, and then connects from outside as a balancer would.
"""

import os
import random
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from agent.dns.upstream import OUTSIDE, PORT, probe
from agent.dns.wire import SOA, A, Code
from agent.docker import pause
from agent.docker.api import DockerApi, DockerError
from agent.host.resolv_conf import nameservers
from agent.net.namespaces import within
from cluster.containers.ad_hoc import definition_of_command
from cluster.containers.runtimes import DOCKER, runtimes_of
from cluster.feed import SharedFeed
from cluster.network.targets import targets_of_task
from cluster.ops import TaskNotFound, ensure_definition, stop_task, task_row
from cluster.records import (
    ConstraintType,
    LastStatus,
    LoadBalancer,
    NetworkMode,
    PlacementConstraint,
    PortMapping,
    TargetGroup,
    TaskDefinition,
)
from cluster.records.names import DNS_ATTRIBUTE, DnsMode
from cluster.state import InstanceView, TaskView
from journal.client import Journal
from journal.errors import JournalError, Unavailable
from journal.util.endpoints import endpoint_of
from schedulers.run_task import RunRequest, run_tasks
from synod.doctor.facts import Trial

STARTED_BY = "synod-doctor"
TASK_PORT = 8080
MEMORY_MIB = 16
START_S_MAX, ASK_S_MAX, STOP_S_MAX = 120.0, 10.0, 30.0
LIFE_S_MAX = 600
"""A doctor that was killed leaves its tasks. A process then exits, and the next doctor stops a container."""


async def run_trials(journal: Journal, feed: SharedFeed, instance: InstanceView, engine: Path) -> list[Trial]:
    """``engine``: the socket of the instance's Docker. Raises ``JournalError``."""
    for view in feed.state.tasks(instance.cluster, instance=instance.id, started_by=STARTED_BY):
        if time.time() - view.task.created_at > LIFE_S_MAX:
            await _stop(journal, view)
    trials: dict[tuple[str, str], Trial] = {}
    errors: list[JournalError] = []

    async def try_one(runtime: str, mode: NetworkMode) -> None:
        try:
            trials[runtime, mode] = await _Trial(journal, feed, instance, engine, runtime, mode).run()
        except JournalError as error:
            errors.append(error)

    async with trio.open_nursery() as nursery:
        for runtime in runtimes_of(instance.attributes):
            for mode in (NetworkMode.BRIDGE, NetworkMode.AWSVPC):
                nursery.start_soon(try_one, runtime, mode)
    if errors:
        raise errors[0]
    return [trials[kind] for kind in sorted(trials)]


class _Trial:
    def __init__(
        self,
        journal: Journal,
        feed: SharedFeed,
        on: InstanceView,
        engine: Path,
        runtime: str,
        mode: NetworkMode,
    ) -> None:
        self._journal, self._feed, self._instance, self._engine = journal, feed, on, engine
        self._runtime, self._mode = runtime, mode
        self._trial = Trial(
            kind=f"{'a container' if runtime == DOCKER else 'a process'} in network mode {mode}"
        )

    async def run(self) -> Trial:
        here = f"ec2InstanceId == '{self._instance.record.ec2_instance_id}'"
        request = RunRequest(
            definition=await self._define(),
            cluster=self._instance.cluster,
            constraints=(PlacementConstraint(type=ConstraintType.MEMBER_OF, expression=here),),
            started_by=STARTED_BY,
        )
        result = await run_tasks(
            self._journal, self._feed, request, rng=random.SystemRandom(), wall=time.time
        )
        if not result.placed:
            failure = result.failures[0]
            if failure.code in ("UNAVAILABLE", "UNKNOWN"):
                raise Unavailable(failure.reason)
            refusal = failure.instances.get(self._instance.id)
            return replace(
                self._trial, not_placed=f"the instance {refusal.reason}" if refusal else failure.reason
            )
        look = partial(self._feed.state.task, self._instance.cluster, result.placed[0].task)
        try:
            return await self._try(look)
        finally:
            with trio.move_on_after(STOP_S_MAX, shield=True), suppress(JournalError):
                if view := look():
                    await _stop(self._journal, view)

    async def _define(self) -> TaskDefinition:
        if self._runtime == DOCKER:
            container = definition_of_command([pause.PROGRAM], image=pause.REFERENCE, stop_timeout_s=1)
        else:
            container = definition_of_command(["sleep", str(LIFE_S_MAX)], stop_timeout_s=1)
        return await ensure_definition(
            self._journal,
            self._feed,
            f"{STARTED_BY}-{self._runtime}-{self._mode}",
            cpu=None,
            memory=MEMORY_MIB,
            containers=[replace(container, port_mappings=(PortMapping(container_port=TASK_PORT),))],
            now=time.time(),
            network_mode=self._mode,
        )

    async def _try(self, look: Callable[[], TaskView | None]) -> Trial:
        with trio.move_on_after(START_S_MAX):
            await self._feed.until(
                lambda _: (it := look()) is None or it.last_status is not LastStatus.PENDING
            )
        view = look()
        if view is None or view.last_status is not LastStatus.RUNNING:
            return replace(self._trial, not_started=_why_not_running(view))
        if os.geteuid():
            return replace(self._trial, not_entered="only root can enter a task's network")
        try:
            process = await self._process_of(view)
            with (process / "ns/net").open("rb") as network:
                trial = await self._resolve(process, network.fileno())
                return replace(trial, unreachable=await self._reach(view, network.fileno()))
        except (OSError, DockerError) as error:
            return replace(self._trial, not_entered=str(error))

    async def _process_of(self, view: TaskView) -> Path:
        """Return the task's directory in ``/proc``."""
        assert view.status is not None
        name = view.status.containers[0].runtime_id or ""
        if self._runtime != DOCKER:
            return Path("/proc", name)
        async with DockerApi(self._engine) as api:
            container = await api.inspect(name)
        if container is None or (network := pause.open_network(container)) is None:
            raise OSError("Docker's processes are not visible here")
        os.close(network)
        return Path("/proc", str(container["State"]["Pid"]))

    async def _resolve(self, process: Path, network: int) -> Trial:
        text = ""
        with suppress(FileNotFoundError):
            text = await trio.Path(process, "root/etc/resolv.conf").read_text("utf-8", "replace")
        servers = tuple(nameservers(text))

        async def ask(labels: Sequence[str], kind: int) -> int | None:
            """Return the best code that one of the servers gives."""
            codes = []
            for server in servers:
                query = partial(trio.run, probe, (server, PORT), labels, kind, ASK_S_MAX)
                if (code := await _inside(network, query)) == Code.NOERROR:
                    return code
                codes.append(code)
            return next((code for code in codes if code is not None), None)

        trial = replace(self._trial, resolvers=servers, outside=await ask(OUTSIDE, A))
        namespaces = (at.record for at in self._feed.state.names.namespaces.values())
        namespace = min((each.name for each in namespaces if each.in_dns), default="")
        is_served = self._instance.attributes.get(DNS_ATTRIBUTE, DnsMode.OFF) != DnsMode.OFF
        if namespace and is_served and await ask(namespace.split("."), SOA) != Code.NOERROR:
            return replace(trial, unknown_namespace=namespace)
        return trial

    async def _reach(self, view: TaskView, network: int) -> str:
        """Return why a connection to the task's port fails; "" if it does not."""
        entry = LoadBalancer(container_name="main", container_port=TASK_PORT)
        target = next(targets_of_task(self._feed.state, TargetGroup(name="", id=""), view, entry), None)
        if target is None:
            return "any address: it has none"
        where = endpoint_of(target.address, target.port)
        port = target.port if _is_own(network) else TASK_PORT  # nothing translates a process's port
        with await _inside(network, partial(socket.create_server, ("", port))) as server:
            why = f"no connection within {ASK_S_MAX:g} s"

            async def connect() -> None:
                nonlocal why
                try:
                    async with await trio.open_tcp_stream(target.address, target.port) as stream:
                        await stream.receive_some()  # Docker's proxy accepts in any case, and then gives up
                    why = "the connection was closed"
                except (OSError, trio.BrokenResourceError) as error:
                    why = getattr(error.__cause__, "strerror", None) or str(error)
                nursery.cancel_scope.cancel()

            async with trio.open_nursery() as nursery:
                nursery.cancel_scope.deadline = trio.current_time() + ASK_S_MAX
                nursery.start_soon(connect)
                await trio.lowlevel.wait_readable(server)
                why = ""
                nursery.cancel_scope.cancel()
        return why and f"{where}: {why}"


def _is_own(network: int) -> bool:
    return os.path.samestat(os.fstat(network), Path("/proc/self/ns/net").stat())


async def _inside[T](network: int, act: Callable[[], T]) -> T:
    return await (trio.to_thread.run_sync(act) if _is_own(network) else within(network, act))


def _why_not_running(view: TaskView | None) -> str:
    if view is None:
        return "it was deleted"
    reasons = [task_row(view).reason, *(it.reason for it in (view.status.containers if view.status else ()))]
    why = "; ".join(dict.fromkeys(filter(None, reasons)))
    return why if view.stopped else f"still pending after {START_S_MAX:g} s{why and ': '}{why}"


async def _stop(journal: Journal, view: TaskView) -> None:
    if not view.stopped:
        with suppress(TaskNotFound):
            await stop_task(journal, view, now=time.time(), reason="The trial of synod doctor is over")
