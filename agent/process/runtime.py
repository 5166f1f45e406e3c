"""Containers as processes of this machine, under a supervisor that they share.

What is known of a container is in its folder (``agent.supervisor`` says which file means
what), never in this object alone: ``inspect`` gives the same answer in the agent that
started it and in the one after.
"""

import fcntl
import json
import os
import shutil
import signal
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

import trio

from agent import supervisor
from agent.decide import health
from agent.decide.model import STOPPED_BEFORE_START, ContainerState, LocalTask, Phase
from agent.decide.network import has_own_network
from agent.decide.private_ports import dynamic_ports
from agent.decide.reserve import UNBOUNDED, Bounds
from agent.decide.volumes import Unfit
from agent.host import temporary
from agent.host.cgroups import Cgroups
from agent.host.checks import Checks
from agent.host.confine import TENANTS_NOTE
from agent.host.folder import container_folder
from agent.host.job_access import Owner, hand_over
from agent.mesos import fetching
from agent.net import probes
from agent.net.namespaces import check_enforceable
from agent.net.network import TaskNetwork, address_of
from agent.process.accounts import family_id, reserve
from agent.process.files import RESTART, attempt_folder, restarts
from agent.process.spec import LogLimits, bind_ports, check_probed_port, close_volumes, given_to, make_spec
from agent.process.supervisors import Supervisors
from agent.sandbox.limits import read_verdict
from agent.sandbox.task import user_of
from agent.supervision.container import SUPERVISOR_KILLED
from agent.supervision.isolation import hold_variables, network_of
from agent.supervision.state import boot_id, is_alive, put_text, read_json, start_time, write_json
from agent.task_hooks import STANDALONE, Link
from cluster.records import HealthCheck, NetworkBinding
from journal.program.pidfd import open_pidfd
from journal.util.files import exists

POLL_S = 0.05
RETRY_S = 1.0
NOT_STARTED = ContainerState()


class ProcessRuntime:
    """Runs containers as processes. ``folder`` is the agent's."""

    def __init__(
        self,
        folder: Path,
        *,
        environment: Mapping[str, str] | None = None,
        logs: LogLimits | None = None,
        cgroups: Cgroups | None = None,
        file_systems: Mapping[str, str] | None = None,
        network: TaskNetwork | None = None,
        wall: Callable[[], float] = time.time,
        is_confined: bool = False,
        link: Link = STANDALONE,
        bounds: Bounds = UNBOUNDED,
        ignores_fields: bool = False,
    ) -> None:
        """``network``: for tasks that have one of their own; None: they are in this machine's.

        ``ignores_fields``: those that a process cannot obey. Data of 1.1.0: its agents keep doing so.
        """
        self._folder = folder.resolve()
        self._environment = dict(environment or {})
        self._logs = logs or LogLimits()
        self._cgroups = cgroups
        self._file_systems = dict(file_systems or {})
        self._network = network
        self._is_confined = is_confined
        self._ignores_fields = ignores_fields
        self._link = link
        self._joining: dict[str, trio.Lock] = {}
        """By task: containers enter its network one after the other, since the first one makes it."""
        self._wall = wall
        self._bounds = bounds
        self._supervisors = Supervisors(
            self._folder, cgroups.scope.admit if cgroups and cgroups.scope else None
        )
        self._checks = Checks(wall)
        self._fetching: dict[str, trio.CancelScope] = {}
        """By task: a stop interrupts it."""

    @cached_property
    def gives_resolvers(self) -> bool:
        """Whether ``dnsServers`` hold in the machine's network, too. That takes the right to mount."""
        resolvers = self._link.resolvers()
        return bool((resolvers.of_processes or resolvers).machine)

    async def run(self) -> None:
        await trio.lowlevel.checkpoint()

    async def inspect(self, task: str, container: str) -> ContainerState:
        await trio.lowlevel.checkpoint()
        return self._look(task, container)

    async def start(self, local: LocalTask, container: str, attempt: int = 0) -> None:
        await trio.lowlevel.checkpoint()
        known = self._look(local.id, container)
        if known.attempt > attempt or (known.attempt == attempt and known.phase is not Phase.CREATED):
            return
        if self._network is None or not has_own_network(local.definition):
            await self._start(local, container, attempt, None)
            return
        async with self._joining.setdefault(local.id, trio.Lock()):
            network = await self._join(local, self._network)
            try:
                if network is not None:
                    if local.task.security_groups and (restrict := self._link.restriction()):
                        await restrict(local, network)
                    await self._link.hooks.on_network(local, container, Path(f"/proc/self/fd/{network}"))
                await self._start(local, container, attempt, network)
            finally:
                if network is not None:
                    os.close(network)

    async def _start(self, local: LocalTask, container: str, attempt: int, network: int | None) -> None:
        base = container_folder(self._folder, local.id, container)
        folder = base / f"{RESTART}{attempt}" if attempt else base
        folder.mkdir(parents=True, exist_ok=True)
        try:
            check_enforceable(local, is_able=network is not None and self._link.restriction() is not None)
            if not attempt and fetching.has_downloads(local):
                await self._fetch(local, container, base, network)
            spec = self._spec(local, container, base, has_network=network is not None)
            if spec["networkBindings"] and (guard := self._link.port_guard()):
                bindings = map(NetworkBinding.from_map, spec["networkBindings"])
                ports = dynamic_ports(local.definition, local.container(container), bindings)
                await guard.close(local.id, ports)
                spec["loopbackPorts"] = sorted(port for _, port in ports if guard.needs_loopback)
            await hand_over(local, base.parent, partial(_owner_of, local, spec))
            put_text(f"{folder}/spec.json", json.dumps(spec))  # its supervisor makes it durable
            is_withdrawn = not attempt and local.is_withdrawn and await local.is_withdrawn()
            reason = STOPPED_BEFORE_START if is_withdrawn else ""
        except (Unfit, fetching.NotFetched) as unfit:
            reason = f"CannotCreateContainerError: {unfit}" if isinstance(unfit, Unfit) else str(unfit)
        if reason:
            write_json(
                str(folder / "exit.json"),
                {"reason": reason, "failedToStart": True, "stoppedAt": self._wall()},
            )
            return
        for number, earlier in restarts(base).items() if attempt else ():
            if number < attempt - 1:
                shutil.rmtree(earlier, ignore_errors=True)
        with ExitStack() as stack:
            held = {} if network is None else {"network": network}
            if variables := given_to(local, container, spec):
                held["variables"] = hold_variables(variables)
                stack.callback(os.close, held["variables"])
            await self._supervisors.request(folder, held)

    async def _fetch(self, local: LocalTask, container: str, base: Path, network: int | None) -> None:
        scope = self._fetching[local.id] = trio.CancelScope()
        try:
            with scope:
                await fetching.discard_earlier(base.parent)
                spec = self._spec(local, container, base, has_network=network is not None)
                await fetching.as_process(local, base.parent, spec, network)
        finally:
            del self._fetching[local.id]
        if scope.cancel_called:
            raise fetching.NotFetched("the task's files", "the task was stopped")

    async def _join(self, local: LocalTask, network: TaskNetwork) -> int | None:
        """Return the network that a container is to enter, an open file; None: it stays in the machine's."""
        for container in local.containers:
            folder, _ = self._attempt_folder(local.id, container.name)
            found = network_of(str(folder))
            if found is None:
                continue
            if (read_json(f"{folder}/spec.json") or {}).get("hasNetwork"):
                return found
            os.close(found)
            return None  # it began when its agent could not make networks
        task_folder = self._folder / "tasks" / local.id
        task_folder.mkdir(parents=True, exist_ok=True)
        return await network.make(local.id, task_folder)

    async def network_of(self, local: LocalTask) -> int | None:
        """Return a task's network namespace, an open file; None if nothing of it runs."""
        await trio.lowlevel.checkpoint()
        folders = (self._attempt_folder(local.id, container.name)[0] for container in local.containers)
        return next((it for folder in folders if (it := network_of(str(folder))) is not None), None)

    async def signal(self, task: str, container: str, *, kill: bool) -> bool:
        await trio.lowlevel.checkpoint()
        if task in self._fetching:
            self._fetching[task].cancel()
            return True
        phase = self._look(task, container).phase
        if phase is not Phase.RUNNING:
            return phase is Phase.STOPPED
        folder = self._attempt_folder(task, container)[0]
        process = read_json(f"{folder}/process.json")
        # The group can outlive its first process. It is the container's unless another has got that number.
        if process is None or start_time(process["pid"]) not in (None, process["startTime"]):
            return False
        try:
            os.killpg(process["pid"], signal.SIGKILL if kill else signal.SIGTERM)
        except ProcessLookupError:
            return False
        return True

    async def changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        while True:
            try:
                return await self._changed(task, container, known)
            except* OSError:  # out of open files, for one
                await trio.sleep(RETRY_S)

    async def _changed(self, task: str, container: str, known: ContainerState) -> ContainerState:
        await trio.lowlevel.checkpoint()
        while (state := self._look(task, container)) == known and state.phase is Phase.RUNNING:
            folder, _ = self._attempt_folder(task, container)
            check = _health_check(folder) if known.health is not None else None
            if check is None or known.started_at is None:
                await self._until_ended(folder)
                continue
            passes = partial(_passes, folder, check, known, self._link.address())
            checking = partial(self._checks.until_changed, (task, container), folder, check, known.started_at)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(_first, nursery.cancel_scope, self._until_ended, folder)
                nursery.start_soon(_first, nursery.cancel_scope, checking, passes)
        if state.phase is not Phase.RUNNING:
            self._checks.forget((task, container))
        return state

    async def resize(self, local: LocalTask) -> None:
        """Give a running task the limits of ``local``."""
        if self._cgroups is not None:
            for container in local.containers:
                await trio.to_thread.run_sync(self._cgroups.make, local, container)

    async def remove(self, local: LocalTask) -> None:
        """Remove its control groups and links. The files are the agent folder's, which removes them."""
        await trio.lowlevel.checkpoint()
        self._joining.pop(local.id, None)
        names = [container.name for container in local.containers]
        for name in names:
            temporary.remove_link(container_folder(self._folder, local.id, name) / temporary.NAME)
        if self._cgroups is not None and self._cgroups.has(local.id):
            await trio.to_thread.run_sync(self._cgroups.remove, local.id, names)

    def _attempt_folder(self, task: str, container: str) -> tuple[Path, int]:
        return attempt_folder(container_folder(self._folder, task, container))

    def _look(self, task: str, container: str) -> ContainerState:
        folder, attempt = self._attempt_folder(task, container)
        state = _state(folder) if os.access(folder, os.F_OK) else NOT_STARTED
        if state.phase is not Phase.RUNNING:
            return replace(state, attempt=attempt) if attempt else state
        spec = read_json(f"{folder}/spec.json") or {}
        interface = address_of(self._folder / "tasks" / task) if spec.get("hasNetwork") else None
        status = None
        if spec.get("healthCheck") and _health_check(folder) is not None:
            status = self._checks.status((task, container), folder)
        return replace(
            state,
            attempt=attempt,
            network_bindings=tuple(NetworkBinding.from_map(each) for each in spec.get("networkBindings", ())),
            network_interfaces=(interface,) if interface else (),
            health=status,
        )

    async def _until_ended(self, folder: Path) -> None:
        """Wait until a container may have ended. One whose supervisor was killed gets another."""
        if await _until_unsupervised(folder) or _state(folder).phase is not Phase.RUNNING:
            _kill_abandoned(folder)
            return
        process = read_json(f"{folder}/process.json")
        is_orphan = exists(folder / "output") and not _is_locked(folder) and is_alive(process)
        if is_orphan and await self._supervisors.request(folder, {}, adopts=True):
            return
        handle = _pidfd(process)
        if handle is None:
            await trio.sleep(POLL_S)  # it is between two of its files, or there are no pidfds
            return
        with _Closing(handle), trio.move_on_after(RETRY_S if is_orphan else float("inf")):
            await trio.lowlevel.wait_readable(handle)

    def _spec(self, local: LocalTask, name: str, base: Path, *, has_network: bool) -> dict[str, Any]:
        container = local.container(name)
        first = read_json(f"{base}/spec.json") or {}
        told = tuple(NetworkBinding.from_map(each) for each in first.get("networkBindings", ()))
        group = self._cgroups.make(local, container) if self._cgroups is not None else None
        own = self._link.awsvpc_environment if has_network else {}
        account, is_confined = None, self._is_confined or local.task.confined
        if local.task.confined:
            close_volumes(self._folder)
        if is_confined or exists(self._folder / TENANTS_NOTE):
            account = family_id(self._folder, local.definition.family)
            reserve(base.parent, account)
        if not (told or has_network):
            check_probed_port(local, container)
        spec = make_spec(
            local,
            container,
            base=base,
            environment={**self._environment, **own},
            logs=self._logs,
            # A later attempt has the ports of the first: others were told of them.
            bindings=told or bind_ports(local, container, has_network=has_network),
            group=group,
            file_systems=self._file_systems,
            has_network=has_network,
            has_resolver=self.gives_resolvers and bool(container.dns_servers),
            account=account,
            address=self._link.address(),
            is_confined=is_confined,
            ignores_fields=self._ignores_fields or bool(first),  # an earlier agent may have begun it
        )
        return {**spec, "oomScoreAdj": self._bounds.oom_score_adj(local, container)}


class _Closing:
    """Closes a file descriptor at the end of a block."""

    def __init__(self, fd: int) -> None:
        self._fd = fd

    def __enter__(self) -> None:
        return None

    def __exit__(self, *_: object) -> None:
        os.close(self._fd)


def beside_command(folder: Path, command: Sequence[str]) -> list[str]:
    """Return the command line that runs ``command`` as if in the container of ``folder``."""
    return [sys.executable, "-I", "-S", supervisor.__file__, "--beside", str(folder), *command]


async def run_beside(folder: Path, command: Sequence[str], timeout_s: float) -> bool:
    """Run a command beside a container's process; say whether it ended with 0 in time."""

    async def kill(process: trio.Process) -> None:
        try:
            os.killpg(process.pid, signal.SIGKILL)
        except ProcessLookupError:
            pass
        await trio.lowlevel.checkpoint()

    with trio.move_on_after(timeout_s):
        done = await trio.run_process(
            beside_command(folder, command),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            check=False,
            deliver_cancel=kill,
            start_new_session=True,
        )
        return done.returncode == 0
    return False


async def _passes(folder: Path, check: HealthCheck, state: ContainerState, address: str) -> bool:
    """Make one health check. ``address``: the machine's."""
    if check.probe is None:
        return await run_beside(folder, health.command(check) or (), check.timeout)
    spec = read_json(f"{folder}/spec.json") or {}
    own = [each.private_ipv4_address for each in state.network_interfaces]
    addresses = own if spec.get("hasNetwork") else probes.of_machine(address)
    port = spec.get("probedPort")
    inside = partial(trio.to_thread.run_sync, network_of, str(folder)) if spec.get("hasGroups") else None
    return port is not None and await probes.passes(check.probe, addresses, port, check.timeout, inside)


async def _first(scope: trio.CancelScope, act: Callable[..., Any], *arguments: Any) -> None:
    """Run ``act``, and cancel the others when it is done."""
    await act(*arguments)
    scope.cancel()


async def _owner_of(local: LocalTask, spec: dict[str, Any]) -> Owner:
    await trio.lowlevel.checkpoint()
    if spec.get("isSandbox"):
        return user_of(local.id), user_of(local.id)
    return (spec["user"][0], spec["user"][1]) if spec["user"] else (os.geteuid(), os.getegid())


def _health_check(folder: Path) -> HealthCheck | None:
    """Return the health check of a container, None where it has none that is turned on."""
    told = (read_json(f"{folder}/spec.json") or {}).get("healthCheck")
    check = HealthCheck.from_map(told) if told else None
    return check if check is not None and (check.probe or health.command(check)) else None


def _kill_abandoned(folder: Path) -> None:
    """Kill the rest of a process group whose supervisor was killed while it waited for that."""
    if os.access(f"{folder}/exit.json", os.F_OK) or _is_locked(folder):
        return
    process = read_json(f"{folder}/process.json")
    if process and process["bootId"] == boot_id() and start_time(process["pid"]) is None:
        with suppress(OSError):
            os.killpg(process["pid"], signal.SIGKILL)


def _state(folder: Path) -> ContainerState:
    """Return what the files of one attempt say."""
    state = _ended(folder)
    if state is not None:
        return state
    is_supervised = _is_locked(folder)
    process = read_json(f"{folder}/process.json")
    if not is_supervised and not os.access(f"{folder}/supervisor.json", os.F_OK):
        return _ended(folder) or NOT_STARTED
    if is_supervised or is_alive(process):
        return ContainerState(
            phase=Phase.RUNNING,
            runtime_id=str(process["pid"]) if process else None,
            started_at=process["startedAt"] if process else None,
        )
    return _ended(folder) or ContainerState(  # it may have ended while we looked
        phase=Phase.STOPPED,
        reason=_vanished(process),
        runtime_id=str(process["pid"]) if process else None,
        started_at=process["startedAt"] if process else None,
    )


def _ended(folder: Path) -> ContainerState | None:
    end = read_json(f"{folder}/exit.json")
    if end is None:
        return None
    if end.get("exitCode"):
        end |= read_verdict(folder) or {}
    process = read_json(f"{folder}/process.json")
    return ContainerState(
        phase=Phase.STOPPED,
        exit_code=end.get("exitCode"),
        reason=end.get("reason"),
        failed_to_start=bool(end.get("failedToStart")),
        runtime_id=str(process["pid"]) if process else None,
        started_at=end.get("startedAt"),
        stopped_at=end.get("stoppedAt"),
        used=tuple(end["used"]) if end.get("used") else None,
    )


def _is_locked(folder: Path) -> bool:
    """Say whether a supervisor looks after a container."""
    lock = _open_lock(folder)
    if lock is None:
        return False
    with _Closing(lock):
        return _is_held(lock)


async def _until_unsupervised(folder: Path) -> bool:
    """Wait until a container's supervisor lets go of it; False at once if its lock cannot tell that."""
    lock = _open_lock(folder)
    if lock is None:
        return False
    with _Closing(lock):
        if not stat.S_ISFIFO(os.fstat(lock).st_mode) or not _is_held(lock):
            return False
        await trio.lowlevel.wait_readable(lock)
    return True


def _open_lock(folder: Path) -> int | None:
    try:
        return os.open(f"{folder}/lock", os.O_RDONLY | os.O_NONBLOCK)
    except FileNotFoundError:
        return None


def _is_held(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return True
    return False


def _pidfd(process: dict[str, Any] | None) -> int | None:
    """Return a handle of the process that was written down; None if it is gone, or none can be opened."""
    if process is None or not is_alive(process):
        return None
    try:
        handle = open_pidfd(process["pid"])
    except OSError:
        return None
    if not is_alive(process):  # the pid went to another between the look and the opening
        os.close(handle)
        return None
    return handle


def _vanished(process: dict[str, Any] | None) -> str:
    if process is not None and process["bootId"] != boot_id():
        return "ContainerVanishedError: the machine was restarted; the exit code is unknown"
    return SUPERVISOR_KILLED
