"""The operation of ``synod events``. Unlike ``synod.api.stream.route`` it can start at a time."""

import trio

from cluster.records.events import PUBLISHED
from journal.program.logs import get_logger
from synod.api.ecs.arns import EcsArns
from synod.api.stream.event import Event, Filter, Position, Type
from synod.api.stream.hub import Hub
from synod.api.stream.reading import earliest, revision_before
from synod.api.stream.route import readable_by, to_read
from synod.commands import repeated
from synod.commands.session import Json, Session, validating


async def list_events(
    session: Session,
    *,
    region: str,
    account: str,
    cluster: str = "",
    service: str = "",
    more_cluster: tuple[str, ...] = (),
    more_service: tuple[str, ...] = (),
    types: tuple[Type, ...] = (),
    after: str | None = None,
    since_ms: int | None = None,
    follow: bool = False,
) -> Json:
    """Send the events that the caller may see. An API process has a region and an account of its own."""
    permissions, journal = session.permissions, session.journal
    arns = (await session.context()).arns if session.is_remote else EcsArns(region, account)
    is_visible = readable_by(permissions.who, arns)
    clusters, services = {cluster, *more_cluster} - {""}, {service, *more_service} - {""}
    for name in sorted(clusters):
        await permissions.require_own_work("ecs:DescribeTasks", name)
        await session.warn_unknown_cluster(name)
    for name in sorted(services):
        state = (await session.feed()).state
        views = (it for each in clusters or state.clusters for it in state.services(each))
        known = [it.name for it in views if permissions.allows(to_read(arns, it.cluster, it.service.team))]
        session.warn_unknown("service", name, known)
    position = await _start(session, after, since_ms)
    end = None if follow else Position(await journal.revision())
    wanted = Filter(types=frozenset(types), clusters=clusters, services=services)
    same = {"region": region, "account": account, "types": types}
    same |= repeated(cluster=sorted(clusters), service=sorted(services))

    def resume() -> Json:
        return {"resume": ("ListEvents", {**same, "follow": follow, "after": str(position)})}

    with session.reading_events() as shared:
        await session.send(resume())
        async with trio.open_nursery() as nursery:
            hub = shared or Hub(journal, arns, get_logger())
            if shared is None:
                nursery.start_soon(hub.run)
            while end is None or position < end:
                events, position = await hub.until(position, end)
                shown = [event_row(it) for it in events if wanted.passes(it) and is_visible(it)]
                await session.send(
                    {"events": shown, **resume()}
                )  # even if empty: old positions are compacted
            nursery.cancel_scope.cancel()
    return {}


async def _start(session: Session, after: str | None, since_ms: int | None) -> Position:
    journal = session.journal
    if after is not None:
        with validating():
            position = Position.read(after)
        await journal.get(PUBLISHED, at=position.complete)  # raises if it is compacted or in the future
        return position
    if since_ms is None:
        return Position(await journal.revision())
    revision = await revision_before(journal, since_ms)
    if 0 < revision == await earliest(journal):
        session.note(f"The history up to revision {revision} is compacted.")
    return Position(revision)


def event_row(event: Event) -> Json:
    fields = {name: getattr(event, name) for name in ("type", "time_ms", "cluster", "resource")}
    return {**fields, "json": event.json.decode()}
