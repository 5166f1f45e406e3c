"""Computes the agent's next actions: ``reconcile(view) -> Decision``. PURE.

Called after every change of anything, with everything that is known; it remembers
nothing itself. So a crash between any two actions is harmless: the next agent process
reads the folder, the processes and the journal, and is told what is left to do.

The rules, in the order in which they are applied:

1. Stops come first, then reports (which free capacity), then starts.
2. A task is written down before it is started, and a stop before it is carried out.
3. desiredStatus only moves forward: what was written down as STOPPED stays so, whatever
   an older state says.
4. A task that the journal does not name is stopped only after a consistent read agreed
   (two-phase orphan removal).
5. STOPPED is reported when nothing of the task is left; that report releases its claim,
   and after it nothing is ever started.
6. What was reported RUNNING and has no trace here has vanished: it is reported STOPPED.
7. A task's secrets are there before any of its containers starts; where one is missing, the task ends.
8. A container starts when what it depends on is there, and stops after what depends on it; a
   task starts when this machine has room for it (``agent.decide.lifecycle``, ``agent.decide.admission``).
9. While the journal has not been heard (``desired`` is None) only what was written down
   counts: nothing is stopped because the journal is away.
10. Once the instance was deregistered, every task is to stop.
11. A task that a balancer holds drains before its stop is written down (``agent.decide.traffic``). One that
    needs ports or an address does not begin before the journal was heard, and no container gets a dynamic
    port: a balancer may hold them.
12. A status that cannot be decoded is replaced while something of its task runs. Otherwise the task is left
    as it is: nobody knows whether its claim was released, and that must not happen twice.
13. A task that its service has replaced gets SIGTERM after that service's starts (``agent.decide.bursts``).
14. A running container gets SIGTERM when its drain step and ``pre_stop`` are over; its stopTimeout counts
    from then. It is starting until its ``post_start`` has succeeded (``agent.decide.post_start``).
15. A task that had not ended by itself when its machine went down is written down as lost. In a shutdown that
    comes first; then the stop is reported, and the task drains (``agent.decide.machine_end``).
16. A task that is evicted for its disk space is killed at once, even if it drains or is stopping already.
17. A task without a claim of its own is written down only in its turn, and otherwise handed back
    (``agent.decide.relays``). While it may run, the task whose claim it uses is not reported.
18. A task of an earlier boot that never began waits until the journal says that it is still wanted.
19. A task is confirmed, or reported as unseen, by inspecting it (``agent.decide.inspections``).
20. While the agent's directory cannot be written, a task that has yet to start is reported as unseen too.
"""

from collections.abc import Mapping, Set
from dataclasses import field, replace
from typing import get_args

from agent.decide import post_start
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
from agent.decide.admission import Host, is_untouched
from agent.decide.idleness import task_idle
from agent.decide.inspections import confirmation_in_s
from agent.decide.lifecycle import End, Wait, essential_end, may_start, may_stop, restarts, states_of
from agent.decide.machine_end import as_lost
from agent.decide.model import LEFT, STOPPED_BEFORE_START, ContainerState, LocalTask, Phase
from agent.decide.statuses import is_news, never_there, noting_role, stopped_last, task_status
from agent.decide.traffic import is_reachable, picks_port
from agent.decide.view import View
from cluster import offers
from cluster.containers.confinement import Confinement, hazards_of
from cluster.containers.runtimes import NO_DOCKER, has_image, needs_container, runtime_for
from cluster.containers.stop_hooks import stop_hooks_s
from cluster.records import DesiredStatus, LastStatus, StopCode, Task, TaskStatus
from cluster.records.disk import EVICTED, is_eviction
from cluster.records.pins import with_replaced_volumes
from cluster.secrets.references import needs
from cluster.state import At
from journal.util.lazy import dataclass

KILL_AGAIN_S = 5.0
PORT_LOOK_S = 0.25
"""How often a task looks whether the port that another program holds is free: nothing tells it."""
_NOT_BEGUN = TaskStatus(last_status=LastStatus.PENDING)
_ORDER = get_args(Action)


@dataclass(frozen=True, slots=True)
class Decision:
    actions: tuple[Action, ...]
    wake_at: float | None
    """When to ask again though nothing changed (monotonic): a stop's time runs out."""
    settled: tuple[str, ...] = ()
    """Tasks with which there is nothing to do before they are old, or something is new about them."""
    steady: tuple[str, ...] = ()
    """Tasks that start or run, as desired: there is nothing to do until something is new about them."""


@dataclass(frozen=True, slots=True)
class _Here:
    """A task that was written down here, and what follows from what is known of it."""

    local: LocalTask
    states: dict[str, ContainerState]
    desired: At[Task] | None
    before: At[TaskStatus] | None
    end: End | None
    is_gone: bool
    unfinished: Mapping[str, post_start.Progress]
    """The containers whose ``post_start`` has not succeeded."""

    @property
    def was_stopped(self) -> bool:
        return self.before is not None and self.before.record.last_status is LastStatus.STOPPED

    @property
    def stop_is_written(self) -> bool:
        return self.local.task.desired_status is DesiredStatus.STOPPED

    @property
    def stopping(self) -> bool:
        return self.is_gone or self.was_stopped or self.stop_is_written or self.end is not None

    @property
    def left(self) -> bool:
        """Whether something of it may run."""
        return any(state.phase in LEFT for state in self.states.values())

    @property
    def is_untouched(self) -> bool:
        return is_untouched(self.states)

    @property
    def uses_claim_of(self) -> str:
        """Return the other task whose claim it still needs."""
        holder = (self.desired.record if self.desired else self.local.task).claim_of
        return holder if holder and (self.left or not self.stopping) else ""


@dataclass(slots=True)
class _Plan:
    actions: list[Action] = field(default_factory=list)
    wake_at: float | None = None
    settled: list[str] = field(default_factory=list)
    steady: list[str] = field(default_factory=list)
    lent: Set[str] = frozenset()
    """Tasks whose claim another one uses."""

    def wake(self, at: float) -> None:
        self.wake_at = at if self.wake_at is None else min(self.wake_at, at)


def reconcile(view: View) -> Decision:
    """Return what to do now, in order."""
    if view.deregistered and view.desired is not None:
        desired = {task_id: _to_stop(desired, view.wall) for task_id, desired in view.desired.items()}
        view = replace(view, desired=desired)
    tasks = {*view.local, *(view.desired or ())} if view.unsettled is None else view.unsettled
    if resting := tasks & view.resting:
        tasks = tasks - resting
    written = (view.local[task_id] for task_id in tasks if task_id in view.local)
    here = [_here(view, local) for local in sorted(written, key=lambda each: (each.task.created_at, each.id))]
    plan = _Plan(settled=[*resting], lent={item.uses_claim_of for item in here})
    host = Host(view.room)
    if any(item.is_untouched for item in here):  # only those ask for room
        for local in view.steady:
            host.hold(local)
        for item in here:
            if item.left or not (item.stopping or item.is_untouched):
                host.hold(item.local)
    for item in here:
        _reconcile_local(view, plan, host, item)
    for task_id in sorted(task_id for task_id in tasks if task_id not in view.local):
        if view.desired is None or task_id not in view.desired:
            plan.settled.append(task_id)
        elif task_id not in view.unreadable_reports:
            _reconcile_new(view, plan, task_id, view.desired[task_id])
    plan.actions.sort(key=lambda action: _ORDER.index(type(action)))
    return Decision(tuple(plan.actions), plan.wake_at, tuple(plan.settled), tuple(plan.steady))


def is_empty(view: View) -> bool:
    """Say whether nothing of any task is left here, and the journal was told of every end."""
    if view.desired is None or any(state.phase in LEFT for state in view.containers.values()):
        return False
    ended = {task for task, at in view.reported.items() if at.record.last_status is LastStatus.STOPPED}
    return view.desired.keys() <= ended.union(view.unreadable_reports)


def _to_stop(desired: At[Task], wall: float) -> At[Task]:
    """Return a task as it is desired on an instance that was deregistered."""
    if desired.record.desired_status is DesiredStatus.STOPPED:
        return desired
    why = "Container instance was deregistered"
    task = offers.stopped(desired.record, code=StopCode.TERMINATION_NOTICE, reason=why, now=wall)
    return At(task, desired.revision)


def _here(view: View, local: LocalTask) -> _Here:
    states = states_of(local, view.containers)
    if unfinished := post_start.unfinished(local, states, view.post_start):
        states = post_start.with_post_start(states, unfinished)
    desired = view.desired.get(local.id) if view.desired is not None else None
    return _Here(
        local=local,
        states=states,
        desired=desired,
        before=view.reported.get(local.id),
        end=essential_end(local.containers, states),
        is_gone=desired is None and local.id in view.gone,
        unfinished=unfinished,
    )


def _reconcile_new(view: View, plan: _Plan, task_id: str, desired: At[Task]) -> None:
    """A task that is desired, and of which there is nothing here."""
    task, before = desired.record, view.reported.get(task_id)
    if before is not None and before.record.last_status is LastStatus.STOPPED:
        _forget(view, plan, task_id, desired, before)
        return
    definition = view.definitions.get(task.task_definition)
    status: TaskStatus
    if before is not None and replace(before.record, unseen_since=None) != _NOT_BEGUN:
        status = never_there(
            StopCode.ESSENTIAL_CONTAINER_EXITED,
            "ContainerVanishedError: the agent has no trace of it any more",
            view.wall,
        )
    elif task.desired_status is DesiredStatus.STOPPED:
        status = never_there(task.stop_code or StopCode.USER_INITIATED, task.stopped_reason, view.wall)
    elif task.claim_of and task_id not in view.in_turn:
        plan.actions.append(ForgetRecords(task_id, desired, None))
        return
    elif view.is_unwritable:
        if task_id in view.in_turn or (before and before.record.unseen_since is not None):
            return
        status = replace(_NOT_BEGUN, unseen_since=view.wall)
    elif task.task_definition not in view.definitions:
        plan.actions.append(FetchDefinition(task.task_definition, desired.revision))
        return
    elif definition is None:
        status = never_there(
            StopCode.TASK_FAILED_TO_START,
            f"CannotCreateContainerError: task definition {task.task_definition} does not exist",
            view.wall,
        )
    else:
        definition = with_replaced_volumes(definition, task.replaced_volumes)
        runtime = runtime_for(definition, view.runtimes, task.overrides)
        local = LocalTask(
            id=task_id,
            task=task,
            revision=desired.revision,
            definition=definition,
            runtime=runtime,
            boot=view.boots.current,
        )
        plan.actions.append(WriteDown(local))
        return
    plan.actions.append(Report(task_id, desired, status, before))


def _reconcile_local(view: View, plan: _Plan, host: Host, here: _Here) -> None:
    """A task that was written down here."""
    local, desired = here.local, here.desired
    is_unseen = _follow_engine(view, plan, here)
    if view.desired is None and local.id in view.unwritten_stops and not here.stopping:
        return
    if _follow_machine(view, plan, here):
        return
    if local.id in view.evicted and not here.stopping:
        task = offers.stopped(local.task, code=EVICTED, reason=view.evicted[local.id], now=view.wall)
        plan.actions.append(WriteDown(replace(local, task=task)))
        return
    is_draining = (
        here.left and local.id not in view.evicted and view.now < view.draining.get(local.id, view.now)
    )
    if is_draining:
        plan.wake(view.draining[local.id])
    elif (
        desired is not None
        and desired.record.desired_status is DesiredStatus.STOPPED
        and not here.stop_is_written
        and (here.end is None or here.end.reason == STOPPED_BEFORE_START)  # then this stop is the cause
    ):
        # Written down first; the next round carries it out.
        plan.actions.append(WriteDown(replace(local, task=desired.record, revision=desired.revision)))
        return
    waits_for = dict.fromkeys(here.states, view.refused[local.id]) if local.id in view.refused else {}
    if here.stopping:
        if not (is_draining and view.boots.is_shutting_down):
            _stop(view, plan, here)
    elif here.is_untouched and (
        (view.desired is None and is_reachable(local.definition)) or local.id in view.unreadable_reports
    ):
        return
    elif here.is_untouched and local.task.claim_of and desired is None:
        pass  # it may have been handed back after a write that failed, but that the redo log has kept
    elif _awaits_journal(view, here):
        pass  # the machine may have been off for days
    elif here.is_untouched and (lacks := host.lacks(local)):
        waits_for = {container.name: lacks for container in local.containers}
        plan.wake(view.now + PORT_LOOK_S)
    elif (failed := _start(view, plan, host, here, waits_for)) is not None:
        # It ends here, and no later state of its containers changes that: so it is written down too.
        task = replace(
            local.task,
            desired_status=DesiredStatus.STOPPED,
            stop_code=failed.code,
            stopped_reason=failed.reason,
            stopping_at=view.wall,
        )
        plan.actions.append(WriteDown(replace(local, task=task)))
        return
    if desired is None:
        if view.desired is not None and not here.is_gone and local.id not in view.unreadable:
            plan.actions.append(Confirm(local.id))
        elif here.is_gone and not here.left and _is_due(view, local.id, stopped_last(here.states) or 0.0):
            plan.actions.append(ForgetFolder(local.id))
    elif not here.was_stopped:
        if not is_unseen:
            _report(view, plan, here, desired, waits_for)
    elif here.before is not None and not here.left:
        _forget(view, plan, local.id, desired, here.before)


def _follow_engine(view: View, plan: _Plan, here: _Here) -> bool:
    """Inspect a task whose engine is in doubt. Say whether it is unseen: then nothing else is reported."""
    local, inspections = here.local, view.inspections
    if here.stopping and not here.left:
        return False
    host = view.local.get(local.executor, local)
    if (view.is_engine_away and not host.is_process) or local.id in inspections.failing_since:
        plan.actions.append(Inspect(local))
    before = here.before.record if here.before else _NOT_BEGUN
    cannot_start = (
        view.is_unwritable
        and before.last_status is LastStatus.PENDING
        and any(state.phase in (Phase.CREATED, Phase.STARTING) for state in here.states.values())
    )
    is_unseen = cannot_start or local.id in inspections.unseen
    if before.unseen_since is not None:  # a restarted agent knows no better until it has looked
        return is_unseen or any((host.id, c.name) in view.unseen for c in host.containers)
    may_report = not (here.was_stopped or local.id in view.unreadable_reports or local.id in view.in_turn)
    if is_unseen and here.desired and may_report:
        status = replace(before, unseen_since=view.wall, repeats=None)
        plan.actions.append(Report(local.id, here.desired, status, here.before))
        return True
    return False


def _follow_machine(view: View, plan: _Plan, here: _Here) -> bool:
    """Write down what the end of a boot means for a task; say whether all else must wait for that."""
    local, boots = here.local, view.boots
    if here.stop_is_written or here.was_stopped or here.is_gone:
        return False
    if boots.is_past(local):
        executor = view.local.get(local.executor)
        tasks = [here, _here(view, executor)] if executor else [here]
        if not all(_was_looked_at(view, each) for each in tasks):
            return True
        if local.executor:
            # Its ledger is not synced: that may be gone, or still say RUNNING. Only an executor that
            # has never started proves that the task was not launched, which must not happen twice.
            goes_on = executor is not None and all(each.is_untouched for each in tasks)
        else:
            # A container that runs has an engine on another machine, or was started by hand.
            goes_on = here.is_untouched or here.left
        if goes_on and _awaits_journal(view, here):
            return False  # it stays in its old boot, and so does not start
        if goes_on:
            plan.actions.append(WriteDown(replace(local, boot=boots.current)))
            return True
    if boots.was_stopped(local) and not _was_looked_at(view, here):
        return True
    if (why := boots.loss(local)) is not None:
        if here.desired is not None and here.desired.record.desired_status is DesiredStatus.STOPPED:
            stopped = replace(local, task=here.desired.record, revision=here.desired.revision)
        else:
            task = offers.stopped(local.task, code=StopCode.TERMINATION_NOTICE, reason=why, now=view.wall)
            stopped = replace(local, task=task)
        plan.actions.append(WriteDown(stopped))
        return True
    is_running = any(state.phase is Phase.RUNNING for state in here.states.values())
    if boots.current and not local.boot and (is_running or here.is_untouched):  # Data of 0.3.0.dev0
        plan.actions.append(WriteDown(replace(local, boot=boots.current)))
    return False


def _awaits_journal(view: View, here: _Here) -> bool:
    return here.desired is None and here.is_untouched and view.boots.is_past(here.local)


def _was_looked_at(view: View, here: _Here) -> bool:
    if here.local.executor:  # its ledger may say STARTING for as long as the executor runs
        return not any((here.local.id, name) in view.unseen for name in here.states)
    return not any(state.phase is Phase.STARTING for state in states_of(here.local, view.containers).values())


def _forget(view: View, plan: _Plan, task_id: str, desired: At[Task], stopped: At[TaskStatus]) -> None:
    if _is_due(view, task_id, stopped.record.told_at or stopped.record.stopped_at):
        plan.actions.append(ForgetRecords(task_id, desired, stopped))
    else:
        plan.settled.append(task_id)


def _report(view: View, plan: _Plan, here: _Here, desired: At[Task], waits_for: Mapping[str, str]) -> None:
    is_steady = (
        not here.stopping
        and desired.record.desired_status is DesiredStatus.RUNNING
        and all(state.phase in (Phase.STARTING, Phase.RUNNING) for state in here.states.values())
        and (not here.uses_claim_of or here.local.id in view.in_turn)  # ``lent`` must see it in each round
    )
    is_young = here.local.id in view.young and not here.stopping
    if is_young or here.local.id in view.in_turn or here.local.id in plan.lent:
        plan.steady += [here.local.id] * is_steady
        return
    before = here.before.record if here.before is not None else None
    status = task_status(
        here.local,
        here.states,
        before=before,
        stopping=here.stopping,
        end=here.end,
        waits_for=waits_for,
        wall=view.wall,
    )
    if here.local.is_lost:
        status = as_lost(status, here.local, before)
    if here.local.role:
        status = noting_role(status, here.local, view.given.get(here.local.id), before)
    if (idle := task_idle(here.local, here.states, view.idle, before.idle if before else None)) is not None:
        status = replace(status, idle=idle)
    status = view.inspections.with_confirmation(status, here.local, before)
    if status.is_confirmed is False and not here.stopping:
        plan.actions.append(Inspect(here.local, confirmation_in_s(here.local, status, view.wall)))
    if unreadable_at := view.unreadable_reports.get(here.local.id):
        if here.left:
            plan.actions.append(Report(here.local.id, desired, status, None, unreadable_at))
    elif is_news(before, status, stopping=here.stopping) or (before is None and here.uses_claim_of):
        # The second is news even while it is PENDING: it has outlasted its relay, and needs the claim.
        plan.actions.append(Report(here.local.id, desired, status, here.before))
    elif before and before.unseen_since is not None:
        plan.actions.append(Report(here.local.id, desired, replace(before, unseen_since=None), here.before))
    elif here.before and status.is_confirmed and not (here.before.record.is_confirmed or here.stopping):
        plan.actions.append(
            Report(here.local.id, desired, replace(status, repeats=here.before.revision), here.before)
        )
    elif is_steady:
        plan.steady.append(here.local.id)


def _start(view: View, plan: _Plan, host: Host, here: _Here, waits_for: dict[str, str]) -> End | None:
    """Start what may start; return why the task ends where something never may.

    ``waits_for`` gets what others wait for, where that may take long.
    """
    if failure := post_start.failure_of(here.unfinished):
        return failure
    starts: list[Start] = []
    containers = here.local.containers
    for container in containers:
        state = here.states[container.name]
        if container.name in here.unfinished and state.phase is Phase.STARTING and state.started_at:
            waits_for[container.name] = post_start.WAITS
        if restarts(container, state):
            starts.append(Start(here.local, container.name, state.attempt + 1))
        elif state.phase is Phase.CREATED:
            verdict = may_start(container, containers, here.states, view.wall) if not state.attempt else None
            if isinstance(verdict, End):
                return verdict
            if not isinstance(verdict, Wait):
                starts.append(Start(here.local, container.name, state.attempt))
                continue
            if verdict.reason is not None:
                waits_for[container.name] = verdict.reason
            if verdict.until is not None:
                plan.wake(view.now + max(verdict.until - view.wall, 0.0))
    if view.desired is None:
        starts = [
            it for it in starts if not picks_port(here.local.definition, here.local.container(it.container))
        ]
    if starts and (why := _refusal(view, here.local)):
        return End(StopCode.TASK_FAILED_TO_START, f"CannotCreateContainerError: this instance {why}")
    if starts and here.is_untouched:
        host.hold(here.local)
    if starts and (needs_more(here.local) or view.needs_preparing(here.local)):
        given = view.given.get(here.local.id)
        if given is None:
            plan.actions.append(FetchSecrets(here.local))
            return None
        if given.problem:
            return End(StopCode.TASK_FAILED_TO_START, given.problem)
    plan.actions.extend(starts)
    return None


def needs_more(local: LocalTask) -> bool:
    """Say whether a task has secrets, or files from buckets."""
    return bool(local.files) or any(needs(local.definition))


def _stop(view: View, plan: _Plan, here: _Here) -> None:
    """Stop each container on which none depends that is left: drain step, SIGTERM, and later SIGKILL."""
    containers, task = here.local.containers, here.local.task
    is_replaced = task.stop_code is StopCode.SERVICE_SCHEDULER_INITIATED
    not_before = view.starting.get(task.service, view.now) if is_replaced else view.now
    is_evicted = here.local.id in view.evicted or is_eviction(task.stop_code, task.stopped_reason)
    for container in containers:
        if here.states[container.name].phase not in LEFT:
            continue
        if not (is_evicted or may_stop(container.name, containers, here.states)):
            continue
        sent = view.signalled.get((here.local.id, container.name))
        if is_evicted and (sent is None or sent.killed_at is None):
            plan.actions.append(Kill(here.local.id, container.name))
            continue
        if sent is None:
            where = (here.local.id, container.name)
            is_running = view.containers[where].phase is Phase.RUNNING
            must_drain = stop_hooks_s(container) > 0 and where not in view.drained
            if where in view.unseen and (must_drain or view.boots.is_cut_off(here.local)):
                continue
            if must_drain and is_running and view.now < view.kill_at:
                plan.actions.append(Drain(here.local.id, container.name))
            elif view.now < not_before and is_running:
                plan.wake(not_before)
            else:
                plan.actions.append(Terminate(here.local.id, container.name))
            continue
        deadline = min(sent.terminated_at + container.stop_timeout_s, view.kill_at)
        if sent.killed_at is not None:
            # A signal is lost if the supervisor that was to pass it on died that instant.
            deadline = sent.killed_at + KILL_AGAIN_S
        if view.now >= deadline:
            plan.actions.append(Kill(here.local.id, container.name))
        else:
            plan.wake(deadline)


def _is_due(view: View, task_id: str, since: float | None) -> bool:
    """Say whether the time is over for which a task is kept whose end was told then."""
    return task_id in view.surplus or (since is not None and view.wall - since > view.keep_stopped_s)


def _refusal(view: View, local: LocalTask) -> str | None:
    """Return why its runtime or confinement keeps a task from starting, whoever placed it."""
    if local.is_process and needs_container(local.definition):
        return "has no Docker, and the task must run in a container"
    if local.is_process and has_image(local.definition) and not view.ignores_images:
        return NO_DOCKER
    if not local.task.confined:
        rules = view.confinement and view.confinement.under(local.runtime)
        return rules.refusal(hazards_of(local.definition, files=local.task.project_files)) if rules else None
    if not view.confines or local.runtime not in ("", *view.confines.split(",")):
        return "cannot confine a team's task: its agent runs processes without being root"
    hazards = hazards_of(local.definition, local.task.team)
    return Confinement(view.confines, is_of_task=True).under(local.runtime).refusal(hazards)
