"""The operations of ``synod volume snapshots`` and ``restore``."""

from contextlib import suppress
from dataclasses import replace

from cluster import offers, outdated
from cluster.ops import find_cluster, find_instance
from cluster.records import InstanceStatus
from cluster.records.backups import SNAPSHOT_ID, TIME_LIMIT_S_MAX, Action, BackupPlan, BackupRun
from cluster.state import ClusterState, InstanceView
from cluster.storage import backups
from cluster.storage.backups import BackupRefused
from cluster.storage.volumes import SHOWN, why_out_of_reach
from journal.offers import Offer
from synod.commands.backups import MANAGE, Place, busy_runs, carry_out, new_id, require_plan
from synod.commands.deploy import require_secret
from synod.commands.session import Json, Misused, Rejected, Session


async def find_snapshots(
    session: Session, *, cluster: str, name: str, instance: str = "", repository: str = "", secret: str = ""
) -> Json:
    """Have an agent list a volume's snapshots: by default its home, or else any."""
    plan = await _plan_to_read(session, cluster, name, repository, secret)

    def decide(state: ClusterState) -> tuple[Offer, Place]:
        home = state.volume(cluster, name)
        connected = [view.id for view in state.instances(cluster) if view.connected]
        if instance:
            connected = [_target(state, cluster, instance).id]
        if not connected:
            raise Rejected(f"no agent of cluster {cluster} is connected")
        reader = home.record.instance if home and home.record.instance in connected else connected[0]
        place, run = (reader, new_id()), BackupRun(action=Action.LIST, plan=plan, created_at=session.wall())
        return backups.order(state, cluster, *place, run), place

    return await carry_out(session, cluster, decide)


async def restore_volume(
    session: Session,
    *,
    cluster: str,
    name: str,
    to: str = "",
    snapshot: str = "",
    overwrite: bool = False,
    into: str = "",
    repository: str = "",
    secret: str = "",
    load: tuple[str, ...] = (),
    container: str = "",
) -> Json:
    """Restore a volume, and wait for that. It cancels a backup.

    With ``overwrite`` it cancels another restore too, unless that is writing: this one may yet fail.
    """
    plan = await _plan_to_read(session, cluster, name, repository, secret)
    if snapshot and not SNAPSHOT_ID.fullmatch(snapshot):
        raise Misused(f"--snapshot: expected at least 8 hexadecimal digits of an id, got {snapshot[:70]!r}")
    source = name if into not in ("", name) else ""
    plan = replace(
        plan,
        volume=into or name,
        dump=plan.dump or load,  # it is not run, but a plan that lacks one may have no load command
        load=load or (() if source else plan.load),  # the source's may name the source's server
        container=container or ("" if source else plan.container),
    )
    if problem := plan.problem():
        raise Misused(problem)

    def decide(state: ClusterState) -> tuple[Offer | None, Place]:
        target = _destination(state, cluster, plan.volume, to or _default(state, cluster, plan.volume, name))
        run = BackupRun(
            action=Action.RESTORE,
            plan=plan,
            created_at=session.wall(),
            source=source,
            snapshot=snapshot,
            overwrite=overwrite,
            history=session.journal.history,
        )
        with suppress(BackupRefused):  # only a dump needs one, and the agent says so
            task, workplace = backups.workplace(state, cluster, plan, target)
            run = replace(run, task=task, container=workplace)
        busy = busy_runs(state, cluster, plan.volume)
        for view in busy:
            if view.instance == target and _request(view.run) == _request(run):
                return None, (target, view.id)
            writer = state.instance(cluster, view.instance)
            if view.is_replacing and writer and writer.connected:
                raise Rejected(f"another restore is writing volume {plan.volume}", "Wait until it has ended.")
            if view.run.action is Action.RESTORE and not overwrite:
                raise Rejected(
                    f"another restore of volume {plan.volume} is in progress", "--overwrite replaces it."
                )
        place, cancellations = (target, new_id()), map(backups.deletion, busy)
        return offers.together(backups.order(state, cluster, *place, run), *cancellations), place

    return await carry_out(session, cluster, decide)


def _request(run: BackupRun) -> tuple[object, ...]:
    return run.action, run.source, run.snapshot, run.overwrite, run.plan.repository, run.plan.load


async def _plan_to_read(
    session: Session, cluster: str, name: str, repository: str, secret: str
) -> BackupPlan:
    """Return a volume's plan, or a temporary one for the given repository. Checks permissions."""
    await session.permissions.require_all([MANAGE])
    if bool(repository) != bool(secret):
        raise Misused("--repository and --secret go together")
    state = (await session.feed()).state
    if not repository:
        plan = require_plan(
            state, cluster, name, "Name their repository with --repository and --secret."
        ).record
        await session.permissions.require_secret(plan.secret)
        return plan
    find_cluster(state, cluster)
    await require_secret(session, secret, "--secret")
    plan = BackupPlan(
        volume=name, repository=repository, secret=secret, series="", time_limit_s=TIME_LIMIT_S_MAX
    )
    if problem := plan.problem():
        raise Misused(problem)
    return plan


def _default(state: ClusterState, cluster: str, name: str, source: str) -> str:
    """Return the instance for a restore without ``--to``: the home, the source's, or the only one."""
    home = state.volume(cluster, name) or state.volume(cluster, source)
    views = [state.instance(cluster, home.record.instance)] if home else state.instances(cluster)
    connected = [view.id for view in views if view and view.connected]
    if len(connected) != 1:
        which = "that is connected: name another" if home else "yet: name one"
        raise Rejected(f"volume {name} has no instance {which} with --to")
    return connected[0]


def _destination(state: ClusterState, cluster: str, name: str, to: str) -> str:
    home, target = state.volume(cluster, name), _target(state, cluster, to)
    if home and home.record.removing:
        raise Rejected(f"volume {name} is being removed: run `synod volume rm` again")
    if target.status is not InstanceStatus.ACTIVE:
        raise Rejected(f"instance {target.id[:SHOWN]} is {target.status}: no task would run there")
    if other := backups.has_data_elsewhere(state, cluster, name, target.id):
        if trouble := why_out_of_reach(state, cluster, other, name):
            raise Rejected(
                f"volume {name} is on instance {other[:SHOWN]}, where it may still be in use: {trouble}",
                "Repair that machine, or shut it down and restore again.",
            )
        raise Rejected(
            f"volume {name} has its data on instance {other[:SHOWN]}, which is connected:"
            " restore it there, or use `synod volume move`"
        )
    return target.id


def _target(state: ClusterState, cluster: str, text: str) -> InstanceView:
    if not (view := find_instance(state, cluster, text)).connected:
        raise Rejected(f"the agent of instance {view.id[:SHOWN]} is not connected")
    if outdated.has_outdated_agent(view):
        raise Rejected(outdated.refusal(outdated.agent_of(view)))
    return view
