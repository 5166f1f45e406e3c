"""The agent's main loop: receives journal changes and container events, and acts on them.

Tasks in one nursery, and one short task per offer, start or stop under way:

* ``Presence`` (``agent.control.presence``) keeps the instance registered and alive;
* ``InstanceReplica`` (``agent.control.replica``) tails what is desired of this instance;
* ``Machine`` (``agent.control.machine``) knows and changes what runs here, through the runtime;
* ``Hooks`` (``agent.control.hooks``) runs containers' drain steps and idle probes;
* ``Inspector`` (``agent.control.inspector``) finds out whether the runtime's silence can be trusted;
* ``Reporter`` (``agent.control.reports``) tells the journal what became of tasks;
* ``Deleter`` (``agent.control.deletions``) deletes their records in the end;
* ``_act`` asks ``reconcile`` what to do after every change, and does it, with ``agent.task_hooks``.

All of them only ever add to what is known and set ``_changed``. None of them stops a task
because the journal is away: without it they wait, and what runs goes on running.
"""

import random
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import takewhile
from pathlib import Path

import trio
from structlog.typing import FilteringBoundLogger

from agent.control.deletions import Deleter
from agent.control.hooks import Hooks
from agent.control.inspector import Inspector
from agent.control.machine import MACHINE_RETRY_S, Machine
from agent.control.presence import Deregistered, Presence
from agent.control.replica import InstanceReplica
from agent.control.reports import Reporter
from agent.control.succession import take_in
from agent.decide.actions import (
    Action,
    Confirm,
    Drain,
    FetchDefinition,
    FetchSecrets,
    ForgetFolder,
    ForgetRecords,
    Inspect,
    Kill,
    Report,
    Start,
    Terminate,
    WriteDown,
)
from agent.decide.admission import Room, waiting_ports
from agent.decide.bursts import Bursts
from agent.decide.machine_end import BootEnd, Boots, Shutdown
from agent.decide.model import LEFT, NOTHING_GIVEN, ContainerState, Given, LocalTask
from agent.decide.reconcile import Decision, is_empty, reconcile
from agent.decide.relays import Relays
from agent.decide.retention import KEEP_STOPPED_TASKS_MAX, surplus
from agent.decide.stamps import Stamps
from agent.decide.traffic import Traffic
from agent.decide.view import KEEP_STOPPED_S_DEFAULT, View
from agent.host.boots import note_terminated, read_ends, read_stops
from agent.host.folder import AgentFolder, container_folder
from agent.host.task_inputs import Giver
from agent.net.ports import busy_ports
from agent.process.files import attempt_folder
from agent.runtime import Runtime
from agent.sessions import command
from agent.task_hooks import HookRunner
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.containers.confinement import Confinement
from cluster.records import ContainerInstance, DesiredStatus, LastStatus, Task, TaskDefinition, TaskStatus
from cluster.records.tasks import TAKEN_IN
from cluster.state import At
from journal.client import Journal, at_least
from journal.client.reachability import delayed
from journal.errors import JournalError
from journal.fleet import TTL_S_DEFAULT
from journal.types import Revision

NOTHING = ContainerState()
RETRY_S = 0.5
"""After an offer or a read that failed. The client has tried for its ``timeout_s`` before."""
CONFIRM_AGAIN_S = 5.0
START_FRESH_S, START_CONFIRM_S = 30.0, 5.0
COUNT_AGAIN_S = 2.0
GATHER_FROM_TASKS, GATHER_S_A_TASK, GATHER_S_MAX = 16, 0.0001, 0.15
"""A round looks at every unsettled task. With many, news gathers between rounds, or starting n costs n²."""
YOUNG_S = 0.1
"""A task that is not a service's is reported RUNNING only if it has not ended this long after its start."""
CATCH_UP_S_MAX = 3.0
"""How long an agent waits for its reports before it connects. It comes out of the machine's grace."""
LOOK_AGAIN_S = 60.0
"""At least so often everything is looked at again: stopped tasks grow old without an event."""


class Agent:
    """One container instance. ``run`` ends only by cancellation or an ``AgentError``."""

    def __init__(
        self,
        journal: Journal,
        folder: AgentFolder,
        runtime: Runtime,
        registration: ContainerInstance,
        *,
        hooks: HookRunner,
        start_command: command.Start,
        replace_with_file: Callable[[Path], None] | None,
        runtimes: tuple[str, ...],
        confinement: Confinement | None,
        confines: str,
        came_round: Callable[[], None],
        incarnation: str,
        wall: Callable[[], float],
        machine_wall: Callable[[], float],
        is_time_certain: Callable[[], bool],
        rng: random.Random,
        log: FilteringBoundLogger,
        lease_ttl_s: float = TTL_S_DEFAULT,
        keep_stopped_s: float = KEEP_STOPPED_S_DEFAULT,
        measured: Collection[str] = (),
        file_systems: Mapping[str, str] | None = None,
        boot: str = "",
    ) -> None:
        identity = folder.identity
        self.cluster, self.instance = identity.cluster, identity.instance
        self.presence = Presence(
            journal,
            folder,
            registration,
            incarnation=incarnation,
            wall=wall,
            rng=rng,
            log=log,
            ttl_s=lease_ttl_s,
            before_connecting=self._await_current_reports,
            measured=measured,
            on_engine_away=self._look_at_all,
        )
        self._came_round = came_round
        """Called whenever all is done that can be done for now."""
        self._is_time_certain = is_time_certain
        """Until it is, no stopped task is removed for its age."""
        self.machine_wall = machine_wall
        """The clock by which the runtime dates containers."""
        self.start_command = start_command
        self.kept_tasks_max = KEEP_STOPPED_TASKS_MAX
        self.runtimes, self.confinement, self.confines = runtimes, confinement, confines
        self._hooks = hooks
        self._replace_with_file = replace_with_file
        self.giver = Giver(journal, self.cluster, self.instance, file_systems or {}, hooks)
        self._journal = journal
        self._folder = folder
        self.wall = wall
        self._stamps = Stamps()
        self._rng = rng
        self._log = log
        self._keep_stopped_s = keep_stopped_s
        # What is known.
        self.traffic = Traffic()
        self._definitions: dict[str, TaskDefinition | None] = {}
        self._given: dict[str, Given] = {}
        self._local: dict[str, LocalTask] = dict(folder.tasks())
        self._unwritten_stops = folder.marked_stopped()
        """Tasks whose stop found no room on the disk. Of this process's own, ``_local`` has it."""
        self._rewrite_at = float("inf")
        self._evicted: dict[str, str] = {}
        self._waits: dict[str, str] = {}
        self._unsettled: set[str] = set()
        self._steady: dict[str, LocalTask] = {}
        self._young: dict[str, float] = {}
        """Until when each is, earliest first."""
        self._bursts = Bursts()
        self._relays = Relays()
        self._settled_until = float("-inf")
        self._records = InstanceReplica(
            journal,
            folder,
            self.presence,
            self.traffic,
            changed=self.look_at,
            reloaded=self._look_at_all,
            log=log,
        )
        self._reporter = Reporter(
            journal,
            self.cluster,
            self.instance,
            self._records,
            look_at=self.look_at,
            pause=self._pause,
            log=log,
        )
        self._deleter = Deleter(
            journal, self.cluster, self.instance, self._records, self._local, self.look_at, self._pause, log
        )
        self._surplus: set[str] = set()
        self._counted_at = float("-inf")
        self._deregistered = self._is_unwritable = False
        self._empty, self._reports_current = trio.Event(), trio.Event()
        # What is under way: an offer or read is not made twice at once.
        self._busy: set[tuple[str, str]] = set()
        self._confirmed_at: dict[str, float] = {}
        self._retry_at = float("inf")
        self._changed = trio.Event()
        self._container_hooks = Hooks(
            folder.path, self._local, start_command, look_at=self.look_at, wall=machine_wall, log=log
        )
        self.machine = Machine(
            runtime,
            hooks,
            folder=folder.path,
            attend=self._container_hooks.attend,
            under_way=self._under_way,
            wake=self._wake,
            look_at=self.look_at,
            log=log,
        )
        self.machine.expect(self._local)
        self._inspector = Inspector(self.machine, self._local)
        essential = (
            container_folder(folder.path, local.id, container.name)
            for local in self._local.values()
            for container in local.containers
            if container.essential and local.is_process
        )
        note_terminated(folder.path, boot, {base: attempt_folder(base)[0] for base in essential})
        ends = read_ends(folder.path, {local.boot for local in self._local.values()} - {"", boot})
        self.boots = Boots(
            current=boot, ends=ends, containers=self.machine.containers, stops=read_stops(folder.path)
        )
        self._shutdown: Shutdown | None = None

    @property
    def local(self) -> Mapping[str, LocalTask]:
        """The tasks that are written down here."""
        return self._local

    @property
    def reported(self) -> Mapping[str, At[TaskStatus]]:
        """What the journal has of this agent's reports, by task."""
        return self._records.reported

    @property
    def revision(self) -> Revision:
        """How much of the journal this agent knows."""
        return self._records.revision

    @property
    def is_emptying_trash(self) -> bool:
        return ("empty", "trash") in self._busy

    async def run(self, attributes: Mapping[str, str]) -> None:
        """Register with these attributes too, and run tasks until cancelled. Raises ``AgentError``."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self.machine.runtime.run)
            nursery.start_soon(self.machine.adopt)
            nursery.start_soon(self.machine.notice_starts)
            nursery.start_soon(self._stay, attributes)
            nursery.start_soon(self._records.follow)
            nursery.start_soon(self._act)
            self._empty_trash()

    def shut_down(self, began_at: float) -> Shutdown:
        """Begin to stop all tasks: the machine is going down since ``began_at``, by its own clock."""
        ends = {**self.boots.ends, self.boots.current: BootEnd(shutdown_at=began_at)}
        self.boots, self._shutdown = replace(self.boots, ends=ends), Shutdown(trio.current_time())
        self._look_at_all()
        return self._shutdown

    async def _stay(self, attributes: Mapping[str, str]) -> None:
        """Stay registered and alive. An instance that was deregistered is left once it is empty."""
        try:
            await self.presence.run(attributes)
        except Deregistered:
            self._log.warning("instance.deregistered", why="this agent exits once its tasks have stopped")
            self._deregistered = True
            self._look_at_all()
            await self._empty.wait()
            raise

    async def _await_current_reports(self) -> None:
        """Report what happened during an absence: schedulers believe every status of a connected agent."""
        if self._local and not await self._catch_up() and (uninspected := set(self._uninspected())):
            for task in sorted(uninspected):
                self._inspector.results.unseen.add(task)
                self.doubt(task)
            await self._catch_up()

    async def _catch_up(self) -> bool:
        self._reports_current = trio.Event()
        self._wake()
        with trio.move_on_after(CATCH_UP_S_MAX):
            await self._reports_current.wait()
        return self._reports_current.is_set()

    def _uninspected(self) -> Iterator[str]:
        """Yield the tasks from before the agent's start whose old status would still be believed."""
        unseen = self._inspector.results.unseen
        return (task for task, _ in self.machine.unseen if task not in unseen and not self.is_unclaimed(task))

    def _are_reports_current(self) -> bool:
        is_sent = self._records.desired is not None and self._reporter.is_idle
        return is_sent and not any(self._uninspected())

    # -- what to do ---------------------------------------------------------------------

    async def _act(self) -> None:
        while True:
            self._changed = trio.Event()
            self._retry_at = float("inf")
            now = trio.current_time()
            if now >= self._settled_until:
                self._unsettled = {*self._local, *(self._records.desired or ())}
                self._steady.clear()
                self._settled_until = now + LOOK_AGAIN_S
            for task in list(takewhile(lambda task: self._young[task] <= now, self._young)):  # noqa: B023
                del self._young[task]
                self._unsettled.add(task)
                self._steady.pop(task, None)
            self._run_relays(now)
            self._find_surplus(now)
            self._write_stops_again(now)
            view = self._view()
            if self._deregistered and is_empty(view):
                self._empty.set()
            decision = self._with_stop_hooks(reconcile(view))
            self._unsettled.difference_update(decision.settled, decision.steady)
            self._steady.update((task, self._local[task]) for task in decision.steady)
            self._report([each for each in decision.actions if isinstance(each, Report)])
            self._forget_all([each for each in decision.actions if isinstance(each, ForgetRecords)])
            for action in decision.actions:
                self._perform(action)
            if self._write_down([each.local for each in decision.actions if isinstance(each, WriteDown)]):
                await trio.lowlevel.checkpoint()
                continue
            self._came_round()
            if not self._reports_current.is_set() and self._are_reports_current():
                self._reports_current.set()
            deadline = min(
                decision.wake_at if decision.wake_at is not None else float("inf"),
                self._retry_at,
                self._rewrite_at,
                self._reporter.due_at,
                self._relays.wake_at,
                next(iter(self._young.values()), float("inf")),
                self._settled_until,
            )
            with trio.move_on_at(deadline):
                if (many := len(self._unsettled) - GATHER_FROM_TASKS) > 0:
                    await trio.sleep(min(many * GATHER_S_A_TASK, GATHER_S_MAX))
                await self._changed.wait()

    def _run_relays(self, now: float) -> None:
        relays, desired = self._relays, self._records.desired
        if desired is None:
            return
        relays.open_new(self._unsettled, desired, self._local, self.revision, now)
        if self._deregistered or self._is_unwritable or self._shutdown is not None:
            moved = relays.close_all()
        else:
            moved = relays.advance(self._unsettled, desired, self._local, self.machine.containers, now)
        for task in moved:
            self._unsettled.add(task)
            self._steady.pop(task, None)
            if task in relays.resting:
                self._young.pop(task, None)

    def _view(self) -> View:
        pending = [self._local[task] for task in self._unsettled if task in self._local]
        now = trio.current_time()
        cpu, memory = self.presence.room
        busy = busy_ports(waiting_ports(pending, self.machine.containers))
        draining = self.traffic.draining(self._is_to_stop, now, pending)
        if self._shutdown is not None:
            draining = self._shutdown.draining(draining, self._records.reported, self.traffic.announced)
        return View(
            boots=self.boots,
            kill_at=self._shutdown.kill_at if self._shutdown else float("inf"),
            room=Room(cpu, memory, busy, self.traffic.held_ports()),
            draining=draining,
            starting=self._bursts.under_way(self.machine.containers),
            desired=self._records.desired,
            unreadable=frozenset(self._records.unreadable),
            definitions=self._definitions,
            given=self._given,
            needs_preparing=self._hooks.needs_preparing,
            reported=self._records.reported,
            unreadable_reports=self._records.unreadable_reports,
            local=self._local,
            containers=self._stamps.corrected(self.machine.containers, self.machine_wall(), self.wall()),
            signalled=self.machine.signalled,
            unseen=self.machine.unseen,
            inspections=self._inspector.results,
            is_engine_away=self.presence.is_engine_away,
            is_unwritable=self._is_unwritable,
            drained=self._container_hooks.drained,
            post_start=self._container_hooks.post_start,
            idle=self._container_hooks.idle,
            refused={**self._waits, **self.machine.refused},
            gone=frozenset(self._records.gone),
            deregistered=self._deregistered,
            evicted=self._evicted,
            unwritten_stops=self._unwritten_stops,
            unsettled=self._unsettled,
            steady=self._steady.values(),
            young=self._young.keys(),
            in_turn=self._relays.in_turn,
            resting=self._relays.resting,
            now=now,
            wall=self.wall(),
            keep_stopped_s=self._keep_stopped_s if self._is_time_certain() else float("inf"),
            surplus=self._surplus,
            confinement=self.confinement,
            confines=self.confines,
            runtimes=self.runtimes,
            ignores_images=bool(self._folder.identity.ignores_images),
        )

    def _find_surplus(self, now: float) -> None:
        """Pick the stopped tasks above the limit. Their folders go after their records."""
        records = self._records
        if len(records.reported) <= self.kept_tasks_max or now < self._counted_at + COUNT_AGAIN_S:
            return
        self._counted_at = now
        found = surplus(records.desired or {}, records.reported, self.kept_tasks_max, self.wall())
        self._surplus = {*found, *(task for task in self._surplus if task in self._local)}
        for task in found:
            self.look_at(task)

    def _with_stop_hooks(self, decision: Decision) -> Decision:
        """Let hooks add to the report that a task has stopped, or hold it back."""
        actions: list[Action] = []
        for action in decision.actions:
            if isinstance(action, Report) and action.status.last_status is LastStatus.STOPPED:
                local = self._local.get(action.task)
                if local is not None:
                    status = self._hooks.on_stop(local, action.status)
                    if status is None and action.before and action.before.record.unseen_since is not None:
                        status = replace(action.before.record, unseen_since=None)  # or it would be given up
                    actions += [replace(action, status=status)] if status else []
                    continue
            actions.append(action)
        return replace(decision, actions=tuple(actions))

    def _is_to_stop(self, task: str) -> bool:
        at = (self._records.desired or {}).get(task)
        is_asked = at is not None and at.record.desired_status is DesiredStatus.STOPPED
        return is_asked or self._deregistered or self._shutdown is not None

    def _write_down(self, tasks: list[LocalTask]) -> bool:
        """Write tasks into the folder; say whether any was, so that there is more to decide."""
        if not self._records.is_remembered():
            self._retry_at = min(self._retry_at, trio.current_time() + MACHINE_RETRY_S)
            tasks = [local for local in tasks if local.id in self._local]
        if not tasks:
            return False
        try:
            for local in tasks:
                self._hooks.before_write(local)
            self._folder.write(*tasks)
        except OSError as error:
            if len(tasks) > 1:  # one task's fault must not hold up the others
                return any([self._write_down([local]) for local in tasks])  # noqa: C419
            if tasks[0].id in self._local and tasks[0].task.desired_status is DesiredStatus.STOPPED:
                self._stop_unwritten(tasks[0], error)
                return True
            self._refused("WriteDown", error)
            return False
        for local in tasks:
            self._local[local.id] = local
            if local.task.desired_status is DesiredStatus.STOPPED:
                self._unwritten_stops.discard(local.id)
            self._log.info("task.written", task=local.id, desired=str(local.task.desired_status))
        return True

    def _stop_unwritten(self, local: LocalTask, error: OSError) -> None:
        """Carry out a stop that cannot be written down: the task may be what fills the disk."""
        if local.id not in self._unwritten_stops:
            self._log.error("machine.refused", action="WriteDown", task=local.id, reason=str(error))
            self._unwritten_stops.add(local.id)
            self._folder.mark_stopped(local.id)
        self._local[local.id] = local
        self._rewrite_at = trio.current_time() + MACHINE_RETRY_S

    def _write_stops_again(self, now: float) -> None:
        if now >= self._rewrite_at:
            self._rewrite_at = float("inf")
            tasks = (self._local[task] for task in sorted(self._unwritten_stops & self._local.keys()))
            # Not one that is being removed: its record would come back.
            kept = (local for local in tasks if ("remove", local.id) not in self._busy)
            self._write_down([local for local in kept if local.task.desired_status is DesiredStatus.STOPPED])

    def _refused(self, action: str, error: OSError) -> None:
        self._log.error("machine.refused", action=action, reason=str(error))
        self._retry_at = min(self._retry_at, trio.current_time() + MACHINE_RETRY_S)

    def _perform(self, action: Action) -> None:
        """Begin to do it. What is done for many tasks together is not done here."""
        try:
            match action:
                case Drain(task, container):
                    self._container_hooks.drain(task, container)
                case Terminate(task, container):
                    self.machine.signal(task, container, kill=False)
                case Kill(task, container):
                    self.machine.signal(task, container, kill=True)
                case ForgetFolder(task):
                    self._unsettled.discard(task)  # until that is done, or has failed
                    self._under_way("remove", task, lambda: self._forget(task))
                case Start(local, container, attempt):
                    if local.task.service:
                        self._bursts.begin(local.task.service, (local.id, container), trio.current_time())
                    elif local.id not in self._records.reported:
                        self._young.setdefault(local.id, trio.current_time() + YOUNG_S)
                    given = self._given.get(local.id, NOTHING_GIVEN)
                    is_withdrawn = partial(self._is_withdrawn, local.id, trio.current_time())
                    local = replace(
                        local, given=given, reserved=self.traffic.ports, is_withdrawn=is_withdrawn
                    )
                    self.machine.start(self._hooks.before_start(local), container, attempt)
                case Inspect(local, confirm_in_s):
                    self._inspector.begin(local, confirm_in_s)
                case FetchDefinition(name, revision):
                    self._under_way("fetch", name, lambda: self._fetch(name, revision))
                case FetchSecrets(local):
                    self._under_way("give", local.id, lambda: self._give(local))
                case Confirm(task) if task not in self._deleter.under_way:  # else the response will tell
                    if trio.current_time() >= self._confirmed_at.get(task, float("-inf")) + CONFIRM_AGAIN_S:
                        self._under_way("confirm", task, lambda: self._confirm(task))
        except OSError as error:
            self._refused(type(action).__name__, error)

    def _under_way(self, kind: str, what: str, act: Callable[[], Awaitable[None]]) -> None:
        """Run ``act`` in the background, once at a time for each thing."""
        token = (kind, what)
        if token not in self._busy:
            self._busy.add(token)
            self._nursery.start_soon(self._run_busy, token, act, name=f"{kind} {what}")

    async def _run_busy(self, token: tuple[str, str], act: Callable[[], Awaitable[None]]) -> None:
        try:
            await act()
        finally:
            self._busy.discard(token)
            self._wake()

    def _wake(self) -> None:
        self._changed.set()

    def look_at(self, task: str) -> None:
        self._unsettled.add(task)
        self._steady.pop(task, None)
        self._wake()

    def show_wait(self, task: str, why: str) -> None:
        """Have it reported why a task is still starting; "": no longer."""
        if why:
            self._waits[task] = why
            self.look_at(task)
        else:
            self._waits.pop(task, None)

    def set_unwritable(self, why: str) -> None:
        """Take no tasks, and let schedulers replace those that have not begun; "": the disk works again."""
        self.presence.set_trouble(why, source="directory")
        if bool(why) != self._is_unwritable:
            self._is_unwritable = bool(why)
            self._look_at_all()

    def doubt(self, task: str) -> None:
        """Inspect a task until that succeeds: an engine can hang for one container, and answer pings."""
        if task in self._local and task not in (failing_since := self._inspector.results.failing_since):
            failing_since[task] = trio.current_time()
            self.look_at(task)

    def evict(self, task: str, reason: str) -> None:
        """Kill a task for the disk space that it takes. ``reason``: see ``cluster.records.disk``."""
        if task in self._local:
            self._evicted.setdefault(task, reason)
            self.look_at(task)

    def _look_at_all(self) -> None:
        self._settled_until = float("-inf")
        self._wake()

    def has_stopped(self, task: str) -> bool:
        """Say whether nothing of a task runs, or ever will."""
        reported = self._records.reported.get(task)
        is_reported = reported is not None and reported.record.last_status is LastStatus.STOPPED
        return (is_reported or task in self._records.gone) and not self._is_left(task)

    def is_over(self, task: str) -> bool:
        """Say whether a task has stopped, or is neither here nor in the journal."""
        records = self._records
        is_known = records.desired is None or task in records.desired or task in self._local
        return self.has_stopped(task) or not is_known

    def is_unclaimed(self, task: str) -> bool:
        """Say whether a task is gone, or was reported as stopped: with that, its claim was released."""
        report = self._records.reported.get(task)
        return task not in self._local or bool(report and report.record.last_status is LastStatus.STOPPED)

    def host_of(self, task: str) -> str:
        """Return the task that has this one's processes and logs: its executor, or else itself."""
        local = self._local.get(task)
        return (local and local.executor) or task

    def strays(self, task: str) -> list[LocalTask]:
        """Return what runs here although this journal never placed it, unless ``task`` has started too."""
        if self._is_left(task):
            return []
        return [
            local for local in self._local.values() if self._is_stray(local.id) and self._is_left(local.id)
        ]

    def _is_stray(self, task: str) -> bool:
        if self._records.desired is None or task in self._records.unreadable:
            return task in self._folder.identity.kept
        at = self._records.desired.get(task)
        return at is None or at.record.started_by == TAKEN_IN

    async def release(self, task: str) -> bool:
        """Remove a task that has stopped from this machine before its time; return whether it is gone."""
        if task not in self._local:
            return True
        if not self.has_stopped(task):
            return False
        if ("remove", task) not in self._busy:
            self._busy.add(("remove", task))
            await self._run_busy(("remove", task), lambda: self._forget(task))
        return task not in self._local

    async def _forget(self, task: str) -> None:
        """Delete a task from this machine: first what the runtime has of it, then its record."""
        local = self._local[task]
        try:
            await self._hooks.before_removal(local)
            await self.machine.runtime_of(task).remove(local)
            self._folder.remove(task)
        except OSError as error:
            self._log.error("machine.refused", action="ForgetFolder", task=task, reason=str(error))
            await trio.sleep(MACHINE_RETRY_S)
            self.look_at(task)
            return
        del self._local[task]
        self.look_at(task)
        self._given.pop(task, None)
        self._evicted.pop(task, None)
        self._unwritten_stops.discard(task)
        self.machine.forget(local)
        self._inspector.results.forget(task)
        self._confirmed_at.pop(task, None)
        self._records.gone.discard(task)
        self._empty_trash()

    def _empty_trash(self) -> None:
        """Delete large folders in a thread: the lease must be renewed meanwhile."""

        async def empty() -> None:
            while self._folder.has_trash:
                self._folder.has_trash = False
                await trio.to_thread.run_sync(
                    self._folder.empty_trash, self._replace_with_file, abandon_on_cancel=True
                )

        if self._folder.has_trash:
            self._under_way("empty", "trash", empty)

    # -- towards the journal --------------------------------------------------------------

    def _report(self, reports: list[Report]) -> None:
        for report in self._reporter.add(reports):
            self.traffic.publish(report.task, report.status)
            if report.status.last_status is LastStatus.STOPPED:  # nothing more to do until the response
                self._unsettled.discard(report.task)
                self._young.pop(report.task, None)
        self._reporter.flush(self._nursery, expected=len(self._young))

    async def _fetch(self, name: str, revision: Revision) -> None:
        """Read a definition. The task that names it was placed while it was there."""
        try:
            record = await self._journal.get(keys.task_definition(name), consistency=at_least(revision))
        except keys.NameInvalid:
            record = None
        except JournalError as error:
            delayed(self._log, self._journal, "definition.delayed", error, definition=name)
            await self._pause()
            return
        value = record.value if record is not None else None
        in_use = {at.record.task_definition for at in (self._records.desired or {}).values()}
        for unused in self._definitions.keys() - in_use:
            del self._definitions[unused]
        self._definitions[name] = (
            self._records.decode(TaskDefinition, value, f"task definition {name}")
            if value is not None
            else None
        )

    async def _give(self, local: LocalTask) -> None:
        """Get what a task is to be given. It stays in memory for as long as the task is here."""
        try:
            given = await self.giver.given(local)
        except JournalError as error:
            delayed(self._log, self._journal, "secrets.delayed", error, task=local.id)
            await self._pause()
            return
        if local.id in self._local:
            self._given[local.id] = given

    async def _confirm(self, task: str) -> None:
        """Ask by a consistent read whether a task that the tail does not name is really gone."""
        try:
            record = await self._journal.get(keys.task(self.cluster, self.instance, task))
        except JournalError as error:
            delayed(self._log, self._journal, "confirm.delayed", error, task=task)
            await self._pause()
            return
        self._confirmed_at[task] = trio.current_time()
        if record is None and not await self._takes_in(task):
            if self._is_left(task):  # else it has ended, and most likely this agent deleted its records
                self._log.warning("task.orphaned", task=task, why="the journal does not have it any more")
            self._records.gone.add(task)

    async def _is_withdrawn(self, task: str, decided_at: float) -> bool:
        """Ask the journal if the decision to start may be stale. Without an answer, the decision stands."""
        if self.presence.is_connected and trio.current_time() < decided_at + START_FRESH_S:
            return False
        try:
            stored = await self._journal.get(
                keys.task(self.cluster, self.instance, task), timeout_s=START_CONFIRM_S
            )
            if stored is None:
                return task not in self._folder.identity.kept
            return Task.unpack(stored.value).desired_status is DesiredStatus.STOPPED
        except JournalError, RecordInvalid:
            return False

    def _is_left(self, task: str) -> bool:
        """Say whether something of a task may still run here."""
        containers = self._local[task].containers if task in self._local else ()
        return any(self.machine.containers.get((task, c.name), NOTHING).phase in LEFT for c in containers)

    async def _takes_in(self, task: str) -> bool:
        """Enter a task that runs here into a journal that does not know it, where an operator said so."""
        if task not in self._folder.identity.kept or not self._is_left(task):
            return False
        try:
            await take_in(self._journal, self._folder, self._local[task], self.wall())
        except JournalError as error:  # among others: there is no room for its claim yet
            self._log.warning("task.not_taken_in", task=task, reason=str(error))
        else:
            self._log.info("task.taken_in", task=task)
        return True

    def _forget_all(self, actions: list[ForgetRecords]) -> None:
        self._unsettled.difference_update(action.task for action in actions)  # until the response
        self._deleter.start(self._nursery, actions)

    async def _pause(self) -> None:
        await trio.sleep(RETRY_S * self._rng.uniform(0.5, 1.5))
