"""Turns ACCEPT and DECLINE into the journal's offers. PURE.

An offer has room for about a hundred tasks. A larger ACCEPT takes several steps: each releases the holds,
places some tasks and holds the rest again, so nobody else gets the room in between. If that hold is
rescinded, the tasks that remain are reported lost.
"""

import random
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace

from cluster.containers.runtimes import DOCKER, PROCESS, RUNTIME, runtimes_of
from cluster.fit.feasible import Judge, need_of
from cluster.offers import frameworks, together
from cluster.offers.by_content import Revisions, using
from cluster.offers.size import BYTES_MAX, OPERATIONS_MAX, size_of
from cluster.records import Claim, DesiredStatus, Task, TaskDefinition, TaskOverride
from cluster.records.common import RESOURCE_FIELD
from cluster.records.frameworks import (
    EXECUTORS,
    FRAMEWORK_GROUP,
    Framework,
    Launch,
    LaunchedExecutor,
    LaunchedTask,
)
from cluster.records.shares import charge_of
from cluster.records.tasks import FrameworkTask
from cluster.state import At, ClusterState, InstanceView, TaskView
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.api.mesos import updates
from synod.api.mesos.launches import Wanted
from synod.api.mesos.programs import Program
from synod.api.mesos.resources import Held, disk_mib, held, scalars
from synod.api.mesos.wire import Json, Message, dumps, value_of

REFUSE_S_DEFAULT, REFUSE_S_MAX = 5.0, 365 * 86_400.0
OFFERS_MAX = 50
"""Resource offers of one ACCEPT, and of one step of a DECLINE."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """What remains to be done of an ACCEPT. Without tasks it is a DECLINE."""

    cluster: str
    framework: str
    offer_ids: Sequence[str]
    tasks: Sequence[Wanted] = ()
    refuse_s: float = REFUSE_S_DEFAULT


@dataclass(frozen=True, slots=True)
class Step:
    offer: Offer | None
    events: Sequence[Json] = ()
    """For the framework, once the offer is committed."""
    rest: Answer | None = None


def refuse_s_of(call: Message) -> float:
    seconds = call.part("filters").number("refuse_seconds", REFUSE_S_DEFAULT)
    return REFUSE_S_DEFAULT if seconds < 0 else min(seconds, REFUSE_S_MAX)


def next_step(state: ClusterState, answer: Answer, now: float, rng: random.Random) -> Step:
    """Return what to commit next. After a conflict, ask again with a newer state."""
    at = frameworks.framework_of(state, answer.cluster, answer.framework)
    if at is None or at.record.removed_at is not None:
        return Step(None)
    found = {it: held(state, answer.cluster, answer.framework, it) for it in answer.offer_ids}
    offers = [offer for offer in found.values() if offer]
    if not answer.tasks:
        return _decline(state, answer, at, offers, now)
    view = state.instance(answer.cluster, offers[0].instance) if offers else None
    if stale := [it for it, offer in found.items() if offer is None]:
        why = f"offer {stale[0]} is no longer valid"
    elif len({offer.instance for offer in offers}) != 1 or len(offers) > OFFERS_MAX:
        why = f"expected 1 to {OFFERS_MAX} offers of one agent"
    elif view is None or view.capacity is None:
        why = f"agent {offers[0].instance} was removed"
    else:
        return _Launcher(state, answer, at, view, offers, now, rng).step()
    lost = updates.dropped(at.record), "REASON_INVALID_OFFERS", f"Task launched with invalid offers: {why}"
    where = answer.cluster, answer.framework  # an ACCEPT that is repeated must not disown what it launched
    new = (task for task in answer.tasks if not frameworks.launched_task(state, *where, task.task_id))
    events = [updates.of_master(task.task_id, task.agent, *lost, now) for task in new]
    step = _decline(state, replace(answer, tasks=(), refuse_s=0), at, offers, now)
    if stale and events and (noted := frameworks.note_slow(state, *where)):
        step = replace(step, offer=together(step.offer, noted) if step.offer else noted)
    return replace(step, events=events)


def _decline(state: ClusterState, answer: Answer, at: At[Framework], offers: list[Held], now: float) -> Step:
    if not offers:
        return Step(None)
    offers, parts = sorted(offers, key=lambda offer: offer.id), []
    for instance in dict.fromkeys(offer.instance for offer in offers[:OFFERS_MAX]):
        here = [offer for offer in offers[:OFFERS_MAX] if offer.instance == instance]
        parts.append(frameworks.release(state, answer.cluster, instance, [offer.name for offer in here]))
        parts += _filter(answer, instance, _sum(here), now)
    rest = [offer.id for offer in offers[OFFERS_MAX:]]
    offer = frameworks.answer(answer.cluster, answer.framework, at, *parts)
    return Step(offer, (), replace(answer, offer_ids=rest) if rest else None)


def _filter(answer: Answer, instance: str, left: Mapping[str, int], now: float) -> list[Offer]:
    if not answer.refuse_s or not any(left.values()):
        return []
    return [frameworks.refuse(answer.cluster, answer.framework, instance, dict(left), now + answer.refuse_s)]


def _sum(offers: Sequence[Held]) -> Counter[str]:
    total: Counter[str] = Counter()
    for offer in offers:
        total.update(offer.hold.amounts)
    return total


class _Refused(Exception):
    """A task is not launched. ``is_final``: the same launch would never succeed."""

    def __init__(self, why: str, *, is_final: bool = True, reason: str = "") -> None:
        super().__init__(why)
        self.is_final = is_final
        self.reason = reason or ("REASON_TASK_INVALID" if is_final else "REASON_INVALID_OFFERS")


class _Launcher:
    """Fills one offer with tasks for one instance."""

    def __init__(
        self,
        state: ClusterState,
        answer: Answer,
        at: At[Framework],
        view: InstanceView,
        offers: list[Held],
        now: float,
        rng: random.Random,
    ) -> None:
        assert view.capacity is not None
        self._state, self._answer, self._at, self._view = state, answer, at, view
        self._offers, self._now, self._rng = offers, now, rng
        self._cluster, self._framework, self._capacity = answer.cluster, at.record, view.capacity.record
        self._offered = _sum(offers)
        self._ranges = tuple(span for offer in offers for span in offer.hold.port_ranges)
        self._claims: list[Claim] = []
        self._task_ids: set[str] = set()
        self._executors: dict[str, tuple[str, Task, str]] = {}
        """By its id, each that this step starts: its task's id, the record, its definition's digest."""
        self._revisions: dict[str, Revisions] = {}
        self._used: set[str] = set()

    def step(self) -> Step:
        answer, instance = self._answer, self._view.id
        parts = [frameworks.release(self._state, self._cluster, instance, [it.name for it in self._offers])]
        events, done = [], 0
        operations, size = size_of(parts[0])
        conditions: set[object] = set()
        for task in answer.tasks:
            try:
                judge = self._judge(task)
                is_alone = judge.alone or bool(judge.need.volumes)
                if is_alone and self._claims:
                    break  # its conditions are about the tasks that the state has
                offer, claims = self._launch(task, judge)
            except _Refused as refused:
                state = "TASK_ERROR" if refused.is_final else updates.dropped(self._framework)
                events.append(
                    updates.of_master(task.task_id, instance, state, refused.reason, str(refused), self._now)
                )
                done += 1
                continue
            more = size_of(offer._replace(reads=tuple(set(offer.reads) - conditions)))
            operations, size = operations + more[0], size + more[1]
            if self._claims and (operations > OPERATIONS_MAX or size > BYTES_MAX):
                break
            conditions.update(offer.reads)
            parts.append(offer)
            self._claims += claims
            self._task_ids.add(task.task_id)
            done += 1
            if is_alone:
                break
        left, first, rest = self._left(), self._offers[0], None
        if done < len(answer.tasks):
            named = {
                it.removeprefix(RESOURCE_FIELD): n for it, n in left.items() if it.startswith(RESOURCE_FIELD)
            }
            hold = replace(
                first.hold, cpu=left["cpu"], memory=left["memory"], resources=named, port_ranges=self._ranges
            )
            parts.append(frameworks.keep(self._state, self._cluster, instance, first.name, hold))
            rest = replace(answer, offer_ids=[first.id], tasks=answer.tasks[done:])
        else:
            parts += _filter(answer, instance, left, self._now)
        return Step(frameworks.answer(self._cluster, answer.framework, self._at, *parts), events, rest)

    def _left(self, *more: Claim) -> Counter[str]:
        left = self._offered.copy()
        for claim in (*self._claims, *more):
            left.subtract(claim.numbers())
        return left

    # -- checking ---------------------------------------------------------------------

    def _judge(self, task: Wanted) -> Judge:
        """Refuse a task that does not belong on the instance, whatever room there is."""
        view, definition, framework = self._view, task.program.definition, self._framework
        is_known = frameworks.launched_task(self._state, self._cluster, self._answer.framework, task.task_id)
        if is_known or task.task_id in self._task_ids:
            raise _Refused(f"Task has duplicate ID: {task.task_id}")
        if task.agent not in ("", view.id):
            raise _Refused(f"Task uses invalid agent {task.agent} while agent {view.id} is expected")
        if task.executor_id and EXECUTORS not in view.attributes:
            raise _Refused(f"Agent {view.id} does not serve the executor API")
        has_image = not definition.revision and definition.container_definitions[0].image
        if has_image and runtimes_of(view.attributes) == (PROCESS,):
            raise _Refused(
                f"The task has an image, so it needs an agent with the attribute {RUNTIME}={DOCKER}"
            )
        if not definition.revision and self._state.disk_fillers(self._cluster):  # they are known by revision
            definition = Revisions(self._state, definition.family).find(definition).record
        group = FRAMEWORK_GROUP + framework.name
        judge = Judge(
            self._state, need_of(definition, group=group, team=framework.team, confined=framework.confined)
        )
        for refusal in judge.refusals(view):
            if not refusal.code.startswith("RESOURCE:"):
                is_ready = view.connected and not judge.trouble(view)
                is_final = is_ready and refusal.code != view.status and refusal.is_certain
                raise _Refused(f"Agent {view.id} {refusal.reason}", is_final=is_final)
        return judge

    def _check_room(self, claims: Sequence[Claim], own_ports: Sequence[int]) -> None:
        """``own_ports``: those of an existing definition, which need not have been offered."""
        left, capacity = self._left(*claims), self._capacity
        if min(left.values()) < 0:
            asked = Counter(self._left())
            asked.subtract(left)
            raise _Refused(
                f"Task uses more resources ({_shown(asked)}) than available ({_shown(self._left())})"
            )
        for field in ("ports", "ports_udp"):
            mine = {port for claim in self._claims for port in getattr(claim, field)}
            for port in (port for claim in claims for port in getattr(claim, field)):
                if port in mine or not (port in own_ports or any(a <= port <= b for a, b in self._ranges)):
                    raise _Refused(f"Task uses port {port}, which is not available in the offer")
                if port in getattr(capacity, field):
                    raise _Refused(f"Port {port} was taken after the offer", is_final=False)
                mine.add(port)
        free = Claim(cpu=capacity.cpu, memory=capacity.memory, resources=capacity.resources).numbers()
        if any(free.get(name, 0) + left[name] < 0 for claim in claims for name in claim.numbers()):
            raise _Refused("The offer's room is now held for other work", is_final=False)
        if team := self._framework.team:
            quota = self._state.quota(self._cluster, team)
            if quota is None or team not in self._state.shares(self._cluster):
                raise _Refused(f"Team {team} has no share of cluster {self._cluster}")
            charged = sum((Counter(charge_of(claim)) for claim in (*self._claims, *claims)), Counter[str]())
            for name in (name for name in charged if charged[name] > quota.record.left(name)):
                raise _Refused(f"Team {team} is at its maximum of {name}", is_final=False)

    def _executor(self, task: Wanted) -> tuple[str, Task] | None:
        """Return the task that is a task's executor; None if one has to be started."""
        found = self._executors.get(task.executor_id)
        if found is None and (view := self._running(task.executor_id)):
            if view.task.desired_status is DesiredStatus.STOPPED:
                raise _Refused("Executor terminating", is_final=False, reason="REASON_EXECUTOR_TERMINATED")
            at = self._state.definition(view.task.task_definition)
            found = view.id, view.task, at.record.job_digest if at else ""
        overrides = task.program.overrides
        if found and overrides and found[1].overrides and found[1].overrides.disk is None:
            overrides = replace(overrides, disk=None)  # Data of 0.3.0.dev0: it is not recorded
        if found and (found[1].overrides, found[2]) != (
            overrides,
            task.program.definition.job_digest,
        ):
            raise _Refused(f"ExecutorInfo is not compatible with that of running executor {task.executor_id}")
        return found[:2] if found else None

    def _running(self, executor_id: str) -> TaskView | None:
        where = self._cluster, self._answer.framework, self._view.id
        at = frameworks.launched_executor(self._state, *where, executor_id)
        view = self._state.task(self._cluster, at.record.task) if at else None
        return None if view is None or updates.has_ended(view) else view

    # -- launching --------------------------------------------------------------------

    def _launch(self, task: Wanted, judge: Judge) -> tuple[Offer, list[Claim]]:
        state, cluster, instance, program = self._state, self._cluster, self._view.id, task.program
        executor = self._executor(task) if task.executor_id else None
        claims = [task.claim, program.claim] if task.executor_id and not executor else [task.claim]
        own = program.definition.claim() if program.definition.revision else Claim()
        self._check_room(claims, (*own.ports, *own.ports_udp))
        parts = list(judge.volume_conditions(cluster, instance))
        link = FrameworkTask(
            id=self._answer.framework, name=self._framework.name, executor_id=task.executor_id
        )
        if executor:
            parts.append(frameworks.executor_unchanged(state, cluster, instance, executor[0]))
            record = executor[1]
        else:
            record = self._record(self._registered(program.definition, parts), program, link)
        if task.executor_id and not executor:
            executor = self._new_id(), record
            fields = {**task.info.part("executor").fields, "framework_id": value_of(link.id)}
            launched = LaunchedExecutor(executor_id=task.executor_id, instance=instance, task=executor[0])
            launch = Launch(info=dumps(fields), framework_info=self._framework.info)
            parts.append(frameworks.launch_executor(state, cluster, record, launched, launch))
            self._executors[task.executor_id] = *executor, program.definition.job_digest
        link = replace(
            link, task_id=task.task_id, task_name=task.name, executor=executor[0] if executor else ""
        )
        inside = TaskOverride(disk=disk) if (disk := disk_mib(task.info)) else None
        own_program = Program(program.definition, inside if executor else program.overrides, task.claim)
        mine = LaunchedTask(
            task_id=task.task_id,
            instance=instance,
            task=self._new_id(),
            executor_id=task.executor_id,
            listed=task.listed,
        )
        launch = Launch(info=dumps({**task.info.fields, "agent_id": value_of(instance)}))
        record = self._record(record.task_definition, own_program, link)
        parts.append(frameworks.launch_task(state, cluster, record, mine, launch, alone=judge.alone))
        return together(*parts), claims

    def _registered(self, definition: TaskDefinition, parts: list[Offer]) -> str:
        """Return a definition's ``family:revision``, and add what makes sure that it exists."""
        if definition.revision:
            at = self._state.definition(definition.name)
            if at is None or at.record.status is not definition.status:
                raise _Refused(f"Task definition {definition.name} has just been deregistered")
        else:
            if definition.family not in self._revisions:
                self._revisions[definition.family] = Revisions(self._state, definition.family)
            at = self._revisions[definition.family].find(definition)
        if at.record.name not in self._used:
            self._used.add(at.record.name)
            new = replace(at.record, registered_at=self._now)
            parts.append(using(self._state, at if at.revision else At(new, at.revision)))
        return at.record.name

    def _record(self, definition: str, program: Program, link: FrameworkTask) -> Task:
        claim, framework = program.claim, self._framework
        return Task(
            task_definition=definition,
            cpu=claim.cpu,
            memory=claim.memory,
            ports=claim.ports,
            ports_udp=claim.ports_udp,
            resources=claim.resources,
            started_by=link.id,
            group=FRAMEWORK_GROUP + framework.name,
            created_at=self._now,
            overrides=program.overrides,
            team=framework.team,
            confined=framework.confined,
            framework=link,
        )

    def _new_id(self) -> str:
        return f"{self._rng.getrandbits(128):032x}"


def _shown(amounts: Mapping[str, int]) -> str:
    return "; ".join(f"{name[:60]}:{value:g}" for name, value in scalars(amounts).items())
