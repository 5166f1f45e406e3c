"""Gets a job's or a project's files into the agents' store, before it is submitted."""

from dataclasses import replace
from typing import Annotated

from cluster.keys import check_name
from cluster.kinds import Kind
from cluster.offers.common import put_if
from cluster.records.bundles import BYTES_MAX_DEFAULT, DIGEST, Bundle
from cluster.state import ClusterState
from cluster.storage import bundles
from cluster.syntax.sizes import size
from cluster.update import change
from journal.offers import Offer
from synod.api.auth.policy.charging import denied, on_new_family
from synod.api.bundles.copies import add_copies, is_lost
from synod.commands.session import Failed, Json, Misused, Session, validating
from synod.commands.submission import check_cluster, family_of, payer_for

BUNDLES_MAX = 25_000
"""Of a team in a cluster. Every scheduler and API process has their records in memory."""
SENDERS_MAX = 8


async def keep_files(
    session: Session,
    *,
    cluster: str,
    name: str,
    digest: str,
    team: str = "",
    sent_to: str = "",
    of_service: bool = False,
    dry_run_bytes: Annotated[int | None, range(1 << 62)] = None,
) -> Json:
    """Have two agents keep the files of a job of this ``name``, or those that a service mounts.

    If none has them, returns the agents to ``send_to``, of which one is enough, with what they have to be
    told. Then call it again, with the one that they were ``sent_to``.

    With ``dry_run_bytes``, which is what they take on a disk, only check that, and return ``is_kept``.
    """
    with validating():
        check_name(cluster, "cluster")
        check_name(name, noun := "service" if of_service else "job")
    if not DIGEST.fullmatch(digest):
        raise Misused("digest: expected a SHA-256")
    feed, permissions = await session.feed(), session.permissions
    if of_service:  # they take the place of host paths, which no tenant has
        team, family = "", name
        if permissions.who.tenant_of(cluster):
            raise denied(f"Teams that only have a share of cluster {cluster} cannot mount files.")
    else:
        team = payer_for(session, feed.state, cluster, team)[0].team
        permissions.check_share(cluster, family := family_of(session, cluster, team, name))
    await permissions.require_all([on_new_family(permissions.arns, cluster, family)])
    key, access = bundles.files_key(cluster, team, digest), session.agent_access()
    known = None if sent_to else bundles.files_of(feed.state, cluster, team, digest)
    has_none = False

    def decide(state: ClusterState) -> tuple[Offer | None, Bundle]:
        check_cluster(session, state, cluster)
        at = bundles.files_of(state, cluster, team, digest)
        if at is None and len(state.records(Kind.BUNDLE, cluster, bundles.team_id(team))) >= BUNDLES_MAX:
            raise Failed(f"a team has at most {BUNDLES_MAX} different sets of files in a cluster")
        new = old = at.record if at else Bundle(digest=digest, team=team)
        if not bundles.staying(state, cluster, old):
            if not (able := bundles.candidates(state, cluster, old)[: bundles.TRIED_MAX]):
                raise Failed(f"cluster {cluster} has no connected agent outside of pools")
            new = replace(old, homes=(*dict.fromkeys((*able, *old.copies)),))
        if has_none or not bundles.staying(state, cluster, old):
            new = replace(new, senders=(*dict.fromkeys((permissions.who.label, *old.senders)),)[:SENDERS_MAX])
        if not 0 <= session.wall() - old.used_at < bundles.FRESH_S:
            new = replace(new, used_at=session.wall())
        return put_if(
            key, at.revision if at else 0, new, f"files of {noun} {name}"
        ) if new != old else None, new

    if dry_run_bytes is not None:
        if not (is_kept := bool(bundles.staying(feed.state, cluster, decide(feed.state)[1]))):
            _check_quota(session, feed.state, cluster, team, dry_run_bytes)
        return {"is_kept": is_kept}
    has_none = known is not None and await is_lost(access, feed.state, cluster, key, known.record)
    bundle, state = await change(session.journal, feed, decide), feed.state
    staying = bundles.staying(state, cluster, bundle)
    if not sent_to and (has_none or not staying):
        views = filter(None, (state.instance(cluster, instance) for instance in staying or bundle.homes))
        agents = {view.id: view.record.logs for view in views if view.connected}
        return {"send_to": agents, "key": key.decode(), "team": team}
    copies, why = await add_copies(session.journal, access, state, cluster, key, bundle, first=[sent_to])
    if not copies:
        raise Failed(why or f"instance {sent_to[:60]} cannot keep them")
    if why:
        session.note(f"synod: warning: only one machine has the {noun}'s files so far: {why}")
    return {}


def _check_quota(session: Session, state: ClusterState, cluster: str, team: str, needed: int) -> None:
    """Agents enforce the quota. Only they know how much content new files share with those that they have."""
    share = state.shares(cluster).get(team)
    quota = share.record.files_bytes_max if share else None
    quota, whose = BYTES_MAX_DEFAULT if quota is None else quota, f"team {team}" if team else "the operator"
    limit = f"{whose} may have {size(quota)} of files (synod quota set --files)"
    if needed > quota:
        raise Failed(f"{size(needed)} do not fit: {limit}")
    jobs = [at.record for at in (*state.jobs(cluster).values(), *state.templates(cluster).values())]
    jobs += filter(None, (view.schedule.job for view in state.schedules(cluster).values()))
    sizes = {job.files.digest: job.files.size for job in jobs if job.files and job.team == team}
    held = sum(sizes[digest] for digest in sizes if bundles.files_of(state, cluster, team, digest))
    if held + needed > quota:
        session.note(f"synod: warning: {size(needed)} may not fit: {limit}, and has up to {size(held)}")
