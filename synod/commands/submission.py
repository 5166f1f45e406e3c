"""Turns a ``Submission`` into a ``Job`` and its task definitions, for whatever runs it: now, or later.

``prepare`` checks and authorizes all of it, as RegisterTaskDefinition and RunTask would, and writes nothing.
``store`` registers the definitions that do not exist yet, and commits the caller's offer: with them if they
fit into one offer, otherwise after them. Definitions that nothing refers to are deleted
(``synod.api.ecs.deleted``), so a submission that is interrupted leaves nothing behind.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from cluster import keys, offers
from cluster.batch.submission import MAIN, Submission, SubmittedStep
from cluster.containers import sandbox
from cluster.containers.confinement import owner_of
from cluster.containers.runtimes import DOCKER, PROCESS, as_containers, ignored_image, kinds_in
from cluster.fit.strategies import problem_in
from cluster.keys import DEFAULT_CLUSTER, check_name
from cluster.offers.by_content import Revisions, content_of, digested, needs_writing, using
from cluster.offers.common import put_if
from cluster.offers.shares import set_share
from cluster.ops import ClusterNotFound
from cluster.query import QueryInvalid
from cluster.records import (
    ClusterStatus,
    DefinitionStatus,
    NetworkMode,
    QueuedRun,
    TaskDefinition,
    TaskOverride,
)
from cluster.records.bundles import FilesUse
from cluster.records.jobs import PLAIN_STEPS_MAX, Job, Step
from cluster.records.shares import Share
from cluster.state import At, ClusterState
from cluster.storage.bundles import FRESH_S, files_key, files_of
from cluster.update import change
from journal.limits import Limits
from journal.model.heartbeats import LATEST_LEVEL
from journal.offers import Offer, prefix_range
from journal.util.lazy import dataclass
from schedulers.job.pending import need_of_run, with_memory
from synod.api.auth.policy.charging import CHARGE_ANY, Payer
from synod.api.auth.policy.needs import Need
from synod.api.aws import model, shapes
from synod.api.aws.errors import DENIED, ApiError
from synod.api.aws.parameters import check_declared
from synod.api.core.followers import check_new_revision
from synod.api.core.unenforced import require_accepted
from synod.api.ecs import definitions, rights, run_task
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.calls import Call
from synod.api.ecs.find import definition_of, tags_of
from synod.api.ecs.strategies import items_of
from synod.commands.job_fit import never_fits
from synod.commands.quotas import check_no_follower, check_room_for_share
from synod.commands.session import Misused, Rejected, Session, validating

JOB_BYTES_MAX = 480 * 1024
"""Of a job's record. The journal's limit for a value leaves room for a cancellation."""
DEFINITION_BYTES_MAX = 256 * 1024
BATCH_DEFINITIONS, BATCH_BYTES = 200, 256 * 1024
"""Definitions that one offer writes. The last one may exceed the bytes."""
CPU_UNITS_SUSPECT = 16
"""A limit of up to this many was probably meant in cores."""
SIZE_WARNINGS_MAX = 5
_CONDITIONS_MAX = Limits().offer_operations_max - 20
_NO_IMAGE = "-"
"""ECS requires an image, so a process has this one while it is checked."""


@dataclass(frozen=True, slots=True)
class Prepared:
    """A job that its caller may run."""

    cluster: str
    job: Job
    """Its steps name their definitions only once it is stored."""
    definitions: Mapping[str, TaskDefinition]
    """By step. One that the job brings along has revision 0."""
    needs_share: bool
    """Whether an operator named a team that has none yet."""
    payer: Payer

    def own_name(self) -> str:
        """Return the job's name; for a tenant, which owns only what is named after it, ``TEAM-NAME``."""
        name, payer = self.job.name, self.payer
        return (
            f"{payer.team}-{name}" if payer.confined and owner_of(name, payer.tenants) != payer.team else name
        )


async def prepare(
    session: Session, cluster: str, submission: Submission, owner: str = "", level: int = 0
) -> Prepared:
    """Check a submission. ``owner`` counts only for a caller without a name of its own.

    Raises ``Misused`` or ``ApiError``, which begin with the place in the job's file, or ``ClusterNotFound``.
    """
    permissions, state = session.permissions, (await session.feed()).state
    with validating():
        check_name(cluster, "cluster")
        check_name(submission.name, "job")
    if level > LATEST_LEVEL:
        raise Misused("this API is of an earlier release, and would ignore a part of the job: upgrade it")
    if submission.after_jobs or submission.singleton:
        raise Misused("#SBATCH --dependency works only with `synod job run`; a schedule has --overlap")
    payer, needs_share = payer_for(session, state, cluster, submission.team)
    family = family_of(session, cluster, payer.team, submission.name)
    if any(given.definition for given in submission.steps):
        permissions.check_share(cluster, family)
    checker = _Checker(session, await session.context(), cluster, payer, family)
    steps, used = [], {}
    for given in submission.steps:
        with _at(given.place or f"step {given.step.name}"):
            step, used[step.name] = await checker.step(given)
        steps.append(step)
        await trio.lowlevel.checkpoint()
    check_cluster(session, state, cluster)
    _warn(session, state, cluster, submission, used)
    job = replace(
        submission.job(), steps=tuple(steps), team=payer.team, owner=permissions.who.name or owner[:255]
    )
    if needs_share:
        await check_no_follower(session, state, cluster, job.team)
    prepared = Prepared(cluster, job, used, needs_share, payer)
    await _warn_of_size(session, prepared, submission)
    return prepared


def payer_for(session: Session, state: ClusterState, cluster: str, team: str) -> tuple[Payer, bool]:
    """Return who is charged for a job that names ``team``, and whether that first needs a share."""
    permissions = session.permissions
    needs_share = (
        team not in ("", cluster, *state.shares(cluster))
        and not permissions.who.tenant_of(cluster)
        and all(permissions.allows(Need(action)) for action in (CHARGE_ANY, "synod:PutQuota"))
    )
    return Payer(team) if needs_share else permissions.payer(state, cluster, team), needs_share


async def store[T](
    session: Session, prepared: Prepared, decide: Callable[[ClusterState, Job], tuple[Offer, T]]
) -> T:
    """Commit the offer that ``decide`` makes of the finished job, and return its other value.

    The offer may have 10 conditions and mutations. Raises ``Misused`` and what ``change`` raises.
    """
    cluster, team = prepared.cluster, prepared.job.team
    wanted, is_large = prepared.definitions, prepared.job.is_large
    if is_large:
        _check_size(prepared.job)

    def next_offer(state: ClusterState) -> tuple[Offer | None, list[T]]:
        check_cluster(session, state, cluster)
        names, writes, unchanged = _resolve(state, wanted)
        if is_large and writes:  # a sweep has marked them as unused meanwhile
            return None, []
        job = _with_definitions(prepared.job, names)
        _check_size(job)
        conditions = Offer((), expect=tuple(unchanged))
        if len(unchanged) > _CONDITIONS_MAX:
            conditions, unchanged = _families_unchanged(state, wanted), []
        batch = list(_first_batch(state, writes))
        is_small = sum(len(at.record.pack()) for at in writes[: len(batch)]) <= BATCH_BYTES
        if len(batch) < len(writes) or not is_small or 2 * len(batch) + len(unchanged) > _CONDITIONS_MAX:
            return offers.together(*batch, label=f"register the definitions of job {job.name}"), []
        offer, value = decide(state, job)
        batch += _using_files(state, cluster, job, session.wall())
        if prepared.needs_share and team not in state.shares(cluster):
            check_room_for_share(state, cluster)
            batch.append(set_share(state, cluster, team, Share()))
        if active := state.cluster(cluster):
            batch.append(Offer((), expect=((keys.cluster(cluster), active.revision),)))
        return offers.together(offer, *batch, conditions), [value]

    feed, done = await session.feed(), list[T]()
    while not done:
        wanted = await _registered(session, wanted) if is_large else wanted
        done = await change(session.journal, feed, next_offer)
    if prepared.needs_share:
        how = "its members can now run tasks there; see `synod quota set`"
        session.note(f"synod: team {team} had no share of cluster {cluster}, and got a default one: {how}")
    return done[0]


async def check_storable(session: Session, prepared: Prepared) -> None:
    """Raise what ``store`` would for a job whose files have been sent, and write nothing."""
    state, items, names = (await session.feed()).state, list(prepared.definitions.items()), dict[str, str]()
    for start in range(0, len(items), BATCH_DEFINITIONS):
        names |= _resolve(state, dict(items[start : start + BATCH_DEFINITIONS]))[0]
        await trio.lowlevel.checkpoint()
    _check_size(_with_definitions(prepared.job, names))
    _families_unchanged(state, prepared.definitions)
    _check_has_files(prepared.job)
    if prepared.needs_share:
        check_room_for_share(state, prepared.cluster)
        team, cluster = prepared.job.team, prepared.cluster
        session.note(f"synod: team {team} has no share of cluster {cluster}, and would get a default one")


def _with_definitions(job: Job, names: Mapping[str, str]) -> Job:
    steps = (replace(step, run=replace(step.run, task_definition=names[step.name])) for step in job.steps)
    return replace(job, steps=tuple(steps))


def _check_has_files(job: Job) -> None:
    if job.files is None and any(step.files is FilesUse.ASKED for step in job.steps):
        raise Misused("a step asks for the job's files, and it has none")


def _check_size(job: Job) -> None:
    if (size := len(job.pack())) > JOB_BYTES_MAX:
        raise Misused(f"the job takes {size >> 10} KiB, and at most {JOB_BYTES_MAX >> 10} can be stored")


async def _registered(session: Session, wanted: Mapping[str, TaskDefinition]) -> dict[str, TaskDefinition]:
    """Return the stored definition of each step. In parts, so that each is compared only twice."""

    def next_offer(
        part: Mapping[str, TaskDefinition], state: ClusterState
    ) -> tuple[Offer | None, dict[str, TaskDefinition]]:
        names, writes, _ = _resolve(state, part)
        if writes:
            return offers.together(
                *_first_batch(state, writes), label="register the definitions of a job"
            ), {}
        return None, {step: at.record for step, name in names.items() if (at := state.definition(name))}

    feed, items, stored = await session.feed(), list(wanted.items()), dict[str, TaskDefinition]()
    for start in range(0, len(items), BATCH_DEFINITIONS):
        decide = partial(next_offer, dict(items[start : start + BATCH_DEFINITIONS]))
        while not (done := await change(session.journal, feed, decide)):
            pass
        stored |= done
        await trio.lowlevel.checkpoint()
    return stored


def _families_unchanged(state: ClusterState, definitions: Mapping[str, TaskDefinition]) -> Offer:
    """One offer cannot have a condition for each of so many definitions."""
    families = sorted({each.family for each in definitions.values()})
    if len(families) > PLAIN_STEPS_MAX:
        raise Misused(f"a job uses at most {PLAIN_STEPS_MAX} families of task definitions")
    return Offer((), ranges=tuple(prefix_range(keys.family(it)) for it in families), at=state.revision)


# -- checking -------------------------------------------------------------------------


class _Checker:
    """Checks the steps of one job, and asks for each permission once."""

    def __init__(self, session: Session, context: Call, cluster: str, payer: Payer, family: str) -> None:
        self._session, self._cluster, self._payer, self._family = session, cluster, payer, family
        self._context = replace(context, arns=EcsArns(context.arns.region, context.arns.account))
        self._teams = context.api.teams.names()
        self._allowed: set[str] = set()
        self._warned: set[str] = set()

    async def step(self, given: SubmittedStep) -> tuple[Step, TaskDefinition]:
        call = self._call("RunTask", run_task.run_task, {"taskDefinition": self._family, **given.run})
        if others := given.run.keys() - {*_OF_RUN, *(() if given.definition else _OF_EXISTING)}:
            raise Misused(f"a job's task cannot have {min(others)[:60]}")
        if given.definition:
            definition, overrides = await self._new(given), None
        elif given.sandbox is not None:
            raise Misused("an existing task definition cannot be put in a sandbox")
        else:
            name, changes = call.get("taskDefinition"), call.get("overrides")
            await self._require(
                rights.to_run(call.state, call.arns, self._cluster, name, changes, self._teams)
            )
            definition = definition_of(call.state, call.arns, name)
            overrides = run_task.overrides_of(_of_main(changes, definition), definition)
            if why := definition.sandbox and sandbox.refusal(definition, overrides):
                raise Misused(why)
        if disk := given.step.run.overrides and given.step.run.overrides.disk:
            overrides = replace(overrides or TaskOverride(), disk=disk)
        if given.step.max_memory is not None:
            _check_max_memory(given.step.max_memory, definition, overrides)
        run = QueuedRun(
            task_definition="",
            count=given.step.count,
            priority=given.step.run.priority,
            overrides=overrides,
            placement_constraints=run_task.constraints_of(call),
            placement_strategy=run_task.strategy_of(call),
            capacity_provider_strategy=items_of(call.params),
            tags=tags_of(call),
        )
        if problem := run.problem() or problem_in(call.state, self._cluster, run.capacity_provider_strategy):
            raise Misused(problem)
        return replace(given.step, run=self._payer.run(run, definition), variables={}, extra={}), definition

    async def _new(self, given: SubmittedStep) -> TaskDefinition:
        containers = given.definition.get("containerDefinitions")
        if not isinstance(containers, list) or not all(isinstance(each, dict) for each in containers):
            raise Misused("containerDefinitions: expected a list of containers")
        runtimes = {DOCKER if each.get("image") else PROCESS for each in containers}
        if len(runtimes) > 1:
            raise Misused("some of its containers have an image, and some do not: a task has one runtime")
        containers = [{**each, "image": each.get("image") or _NO_IMAGE} for each in containers]
        params = {**given.definition, "family": self._family, "containerDefinitions": containers}
        call = self._call("RegisterTaskDefinition", definitions.register_task_definition, params)
        await self._require(rights.RIGHTS[call.operation](call))
        record = definitions.checked_definition(call)
        await check_new_revision(call, record.family)
        if runtimes == {PROCESS}:
            processes = tuple(replace(each, image="") for each in record.container_definitions)
            record = replace(record, container_definitions=processes)
        else:
            record = as_containers(record)
        if given.sandbox is not None:
            record = sandbox.sandboxed(record, given.sandbox)
        await self._require(rights.to_run_new(call.state, call.arns, self._cluster, record, self._teams))
        if len(content_of(record)) > DEFINITION_BYTES_MAX:
            raise Misused(f"its definition has more than {DEFINITION_BYTES_MAX >> 10} KiB")
        return digested(record)

    def _call(self, operation: str, handler: Callable[..., Any], params: Mapping[str, Any]) -> Call:
        shape = model.load("ecs").operations[operation].input
        shapes.check(shape, params)
        if unknown := params.keys() - shape.members.keys():
            raise Misused(f"unknown field {min(unknown)[:60]}")
        for path, protection, _ in check_declared(handler, shape, params):
            require_accepted(self._context.state, protection, path)
            if path not in self._warned:
                self._warned.add(path)
                self._session.note(f"synod: {path} is not enforced: {protection.why}")
        return replace(self._context, operation=operation, params=params, service="ecs")

    async def _require(self, needs: Iterable[Need]) -> None:
        if new := {key: need for need in needs if (key := repr(need)) not in self._allowed}:
            await self._session.permissions.require_all(new.values())
            self._allowed.update(new)


_OF_RUN = ("placementConstraints", "placementStrategy", "capacityProviderStrategy", "tags")
_OF_EXISTING = ("taskDefinition", "overrides")


def _check_max_memory(most: int, definition: TaskDefinition, overrides: TaskOverride | None) -> None:
    """A retry raises the task's limit, so that must be the one that it runs into."""
    memory = overrides.memory if overrides and overrides.memory else definition.memory
    if not memory or any(each.memory for each in definition.containers(overrides) if each.essential):
        raise Misused("max_memory needs a memory limit for the whole task, and none for its container")
    if most <= memory:
        raise Misused(f"max_memory: expected more than its memory of {memory} MiB, got {most}")


@contextmanager
def _at(place: str) -> Iterator[None]:
    try:
        yield
    except ApiError as error:
        if error.code == DENIED or error.status >= 500:
            raise ApiError(error.code, f"{place[:400]}: {error.message}", status=error.status) from None
        raise Misused(f"{place[:400]}: {error.explained}") from None
    except (Misused, ValueError) as error:
        raise Misused(f"{place[:400]}: {error}") from None


def family_of(session: Session, cluster: str, team: str, name: str) -> str:
    """Return ``job-NAME``; for a team, which owns only what is named after it, ``TEAM-job-NAME``."""
    family = f"job-{name}"
    if team or not session.permissions.may("ecs:RegisterTaskDefinition", f"task-definition/{family}:*"):
        family = f"{team or cluster}-{family}"
    return family[:255]


def _of_main(overrides: Mapping[str, Any] | None, definition: TaskDefinition) -> Mapping[str, Any] | None:
    """Return overrides with the name of the container that ``MAIN`` stands for."""
    names = [each.name for each in definition.container_definitions if each.essential]
    if not overrides or not overrides.get("containerOverrides") or MAIN in names:
        return overrides
    named = [
        {**it, "name": names[0]} if it.get("name") == MAIN else it for it in overrides["containerOverrides"]
    ]
    return {**overrides, "containerOverrides": named}


def check_cluster(session: Session, state: ClusterState, cluster: str) -> None:
    """``default`` is created by its first agent."""
    if cluster != DEFAULT_CLUSTER:
        session.find_cluster(state, cluster)
    if (at := state.cluster(cluster)) and at.record.status is ClusterStatus.INACTIVE:
        raise ClusterNotFound(f"cluster {cluster} has been deleted")


def _warn(
    session: Session,
    state: ClusterState,
    cluster: str,
    submission: Submission,
    used: Mapping[str, TaskDefinition],
) -> None:
    """Say what is allowed, and probably not meant. Each kind of warning names its first step."""
    runtimes = {runtime for kind in kinds_in(state, cluster) for runtime in kind}
    notes: dict[str, str] = {}
    for given in submission.steps:
        definition, why = used[given.step.name], list[str]()
        has_image = any(each.image for each in definition.container_definitions)
        if not given.definition:
            overrides = run_task.overrides_of(_of_main(given.run.get("overrides"), definition), definition)
            why += filter(None, [ignored_image(state, cluster, definition, overrides)])
        elif runtimes and (runtime := DOCKER if has_image else PROCESS) not in runtimes:
            has = "an image" if has_image else "no image"
            why.append(f"it has {has}, so it waits for an agent with --runtime {runtime}, and there is none")
        if given.definition and 0 < (definition.cpu or 0) <= CPU_UNITS_SUSPECT:
            why.append("cpu is in units of 1/1024 of a core; for cores, write '2 vCPU'")
        is_apart = has_image and not definition.networks and definition.network_mode is not NetworkMode.HOST
        if given.definition and given.step.gang and is_apart and not _publishes_ports(definition):
            why.append("the containers of its gang cannot reach each other: give it network: NAME")
        for each in why:
            notes.setdefault(each, given.place[:400])
    for each, place in notes.items():
        session.note(f"synod: {place}: {each}")


def _publishes_ports(definition: TaskDefinition) -> bool:
    return any(container.port_mappings for container in definition.container_definitions)


async def _warn_of_size(session: Session, prepared: Prepared, submission: Submission) -> None:
    """Name the first steps that could never start. Steps that need the same are named once."""
    state, seen, said = (await session.feed()).state, set(), 0
    for given, step in zip(submission.steps, prepared.job.steps, strict=True):
        need = need_of_run(
            with_memory(step.run, step.max_memory), prepared.definitions[step.name], prepared.job.team
        )
        if (shape := (need, step.count if step.gang else 1)) not in seen and said < SIZE_WARNINGS_MAX:
            seen.add(shape)
            with suppress(QueryInvalid):  # of a stored definition: `synod job show` says so
                for why in never_fits(state, prepared.cluster, *shape):
                    session.note(f"synod: {given.place[:400]}: {why}")
                    said += 1
            await trio.lowlevel.checkpoint()


# -- storing --------------------------------------------------------------------------


def _resolve(
    state: ClusterState, wanted: Mapping[str, TaskDefinition]
) -> tuple[dict[str, str], list[At[TaskDefinition]], list[tuple[bytes, Any]]]:
    """Return each step's ``family:revision``, the revisions to write, and the conditions that the others are
    unchanged."""
    revisions = Revisions(state, next((each.family for each in wanted.values() if not each.revision), ""))
    names, writes, unchanged = {}, {}, {}
    for step, definition in wanted.items():
        at = state.definition(definition.name) if definition.revision else revisions.find(definition)
        if at is None or at.record.status is not DefinitionStatus.ACTIVE:
            raise Rejected(f"task definition {definition.name} has just been deregistered")
        names[step] = name = at.record.name
        if needs_writing(at):
            writes[name] = at
        else:
            unchanged[keys.task_definition(name)] = at.revision
    return names, list(writes.values()), list(unchanged.items())


def _using_files(state: ClusterState, cluster: str, job: Job, now: float) -> list[Offer]:
    """Return what keeps a job's files from being collected."""
    _check_has_files(job)
    if job.files is None:
        return []
    at, key = (
        files_of(state, cluster, job.team, job.files.digest),
        files_key(cluster, job.team, job.files.digest),
    )
    if at is None or not at.record.copies:
        raise Rejected("the job's files are not in the cluster", "Run the command again.")
    if 0 <= now - at.record.used_at < FRESH_S:
        return [Offer((), expect=((key, at.revision),))]
    return [put_if(key, at.revision, replace(at.record, used_at=now))]


def _first_batch(state: ClusterState, writes: list[At[TaskDefinition]]) -> Iterator[Offer]:
    size = 0
    for at in writes[:BATCH_DEFINITIONS]:
        yield using(state, at)
        if (size := size + len(at.record.pack())) > BATCH_BYTES:
            return
