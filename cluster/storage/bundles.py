"""Replica placement and retention of bundles (``cluster.records.bundles``). PURE."""

from collections.abc import Collection, Iterable, Iterator

from cluster.kinds import Kind, digest
from cluster.records import ContainerInstance, InstanceStatus
from cluster.records.bundles import Bundle
from cluster.records.jobs import Attempt, Job, JobState
from cluster.records.pools import MACHINE_ATTRIBUTE
from cluster.state import At, ClusterState
from cluster.state.jobs import status_of
from cluster.syntax.index_sets import unpacked
from journal.model.clocks import is_future

KEEPS_FILES = "synod.files"
"""The attribute of an instance whose agent has the store."""
COPIES = 2
TRIED_MAX = 3
"""Machines that are tried for one copy."""
UNUSED_S, UNSENT_S = 900.0, 86_400.0
"""How long files stay that no job refers to, and how long their upload may take."""
FRESH_S = UNUSED_S / 3
"""Whoever refers to files renews an older ``used_at``. A deletion that races with that is then rejected."""
REFERRING = (
    Kind.JOB,
    Kind.JOB_STATUS,
    Kind.STEP,
    Kind.JOB_TEMPLATE,
    Kind.SCHEDULE,
    Kind.SERVICE,
    Kind.ROLLOUT,
)
"""While a record of these kinds is invalid, nobody knows which bundles are in use."""


def team_id(team: str) -> str:
    return digest(team)[:32]


def files_key(cluster: str, team: str, manifest: str) -> bytes:
    return Kind.BUNDLE.key(cluster, team_id(team), manifest)


def files_of(state: ClusterState, cluster: str, team: str, manifest: str) -> At[Bundle] | None:
    return state.records(Kind.BUNDLE, cluster, team_id(team)).get(manifest)


def results_name(step: str, instance: str, copy: str) -> str:
    return digest(f"{step} {instance} {copy}")[:32]


def results_of(state: ClusterState, cluster: str, job: str, name: str) -> Bundle | None:
    at = state.records(Kind.RESULTS, cluster, job).get(name)
    return at.record if at else None


def with_result(known: Bundle | None, job: str, team: str, attempt: Attempt) -> Bundle:
    """Return the record that also stands for an attempt's output. Only its two machines have that."""
    saved_on = attempt.instance, attempt.output_copy
    copies = tuple(filter(None, saved_on))
    homes = tuple(dict.fromkeys((*copies, *(known.homes if known else ()))))
    return Bundle(
        digest=digest(attempt.task),
        team=team,
        homes=homes,
        copies=copies,
        job=job,
        step=attempt.step,
        saved_on=saved_on,
    )


def ranked(team: str, instances: Iterable[tuple[str, ContainerInstance]], *, pools_too: bool) -> list[str]:
    """Return the instances that can keep a team's bundles, the best first.

    The order is the same for all of them, so that they share their files. A pool's machines come and go.
    """
    able = [
        (bool(record.attribute(MACHINE_ATTRIBUTE)), digest(f"{team} {name}"), name)
        for name, record in instances
        if record.logs and record.status is InstanceStatus.ACTIVE
        if any(attribute.name == KEEPS_FILES for attribute in record.attributes)
    ]
    return [name for is_of_pool, _, name in sorted(able) if pools_too or not is_of_pool]


def candidates(state: ClusterState, cluster: str, bundle: Bundle) -> list[str]:
    """Return the connected instances that can keep a bundle, the best first. Results are spread."""
    views = (view for view in state.instances_with(cluster, KEEPS_FILES) if view.connected)
    rank_by = bundle.digest if bundle.saved_on else bundle.team
    return ranked(rank_by, ((view.id, view.record) for view in views), pools_too=bundle.is_checkpoint)


def is_out_of_reach(state: ClusterState, cluster: str, results: Bundle) -> bool:
    """Say whether no machine that may have them is connected."""
    views = (state.instance(cluster, name) for name in (*results.homes, *results.saved_on) if name)
    return not any(view and view.connected for view in views)


def staying(state: ClusterState, cluster: str, bundle: Bundle, excused: Collection[str] = ()) -> list[str]:
    """Return the copies that count. ``excused``: instances that may be disconnected, as for a reboot."""
    views = filter(None, (state.instance(cluster, name) for name in bundle.copies))
    active = (view for view in views if view.status is InstanceStatus.ACTIVE)
    return [view.id for view in active if view.connected or view.id in excused]


def all_of(state: ClusterState, cluster: str) -> Iterator[tuple[bytes, At[Bundle]]]:
    """Yield a cluster's bundles, each after its key."""
    for kind in (Kind.BUNDLE, Kind.CHECKPOINT, Kind.RESULTS):
        for names, at in state.records_below(kind, cluster):
            yield kind.key(*names), at


def in_use(state: ClusterState, cluster: str) -> set[bytes]:
    """Return the keys of the files that a task may yet need."""
    return {key for key, _ in uses(state, cluster)}


def uses(state: ClusterState, cluster: str) -> Iterator[tuple[bytes, str]]:
    """Yield those keys, each with what needs it. A job that has succeeded cannot be retried."""
    statuses = state.records(Kind.JOB_STATUS, cluster)
    jobs = [(f"schedule {name}", view.schedule.job) for name, view in state.schedules(cluster).items()]
    jobs += ((f"template {name}", at.record) for name, at in state.templates(cluster).items())
    jobs += (
        (f"job {name}", at.record)
        for name, at in state.jobs(cluster).items()
        if at.record.files and status_of(at.record, statuses.get(name)).state is not JobState.SUCCEEDED
    )
    for user, job in jobs:
        if job and job.files:
            yield files_key(cluster, job.team, job.files.digest), user
    views = [view for view in state.services(cluster) if view.service.project]
    releases = [(f"service {view.name}", release) for view in views for release in view.service.deployments]
    releases += (
        (f"an earlier release of {view.name}", old) for view in views for old in view.rollout.retired
    )
    for name, at in state.records(Kind.PROJECT, cluster).items():
        members = (*at.record.earlier, *(member for old in at.record.releases for member in old.members))
        earlier = filter(None, (member.release for member in members))
        releases += ((f"an earlier release of project {name}", release) for release in earlier)
    for user, release in releases:
        if (files := release.project_files) and files.digest:
            yield files_key(cluster, "", files.digest), user


def resumable(state: ClusterState, cluster: str) -> set[bytes]:
    """Return the keys of the checkpoints that an attempt may resume from.

    One gives way only to that of a running attempt: an agent could claim any other.
    """
    unfinished, running = {}, dict[tuple[str, str, int], int]()
    for (_, instance, task), at in state.records_below(Kind.CHECKPOINT, cluster):
        saved, view = at.record, state.job(cluster, at.record.job)
        if view and not unpacked(view.progress(saved.step).succeeded) >> saved.index & 1:
            unfinished[Kind.CHECKPOINT.key(cluster, instance, task)] = saved
            if task in view.open and is_genuine(saved, instance, view.job, view.open[task].record):
                running[saved.job, saved.step, saved.index] = saved.attempt
    return {
        key for key, it in unfinished.items() if it.attempt >= running.get((it.job, it.step, it.index), 0)
    }


def is_genuine(checkpoint: Bundle, writer: str, job: Job, attempt: Attempt) -> bool:
    """Say whether a record is that of an attempt which ran on the instance that wrote it."""
    claimed = checkpoint.team, checkpoint.step, checkpoint.index, checkpoint.attempt, writer
    return claimed == (job.team, attempt.step, attempt.index, attempt.number, attempt.instance)


def has_expired(unused: Bundle, now: float) -> bool:
    return is_future(unused.used_at, now) or now - unused.used_at > (UNUSED_S if unused.copies else UNSENT_S)
