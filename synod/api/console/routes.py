"""The console's paths. Those under ``DATA`` are for its own pages, and change with them."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio

from cluster.feed import SharedFeed
from journal.client import Journal
from journal.http import Reply
from synod.api.console import definitions, deployments, details, files, inside, jobs, rollback, usage, wire
from synod.api.console.alerts import Alerts
from synod.api.console.changes import changes
from synod.api.console.nodes import Nodes, commits
from synod.api.console.past import Past
from synod.api.console.rows import KINDS, Json
from synod.api.console.terminal import Terminals
from synod.api.console.timeline import Timeline
from synod.api.core.routes import Route, Visit

DATA = "/_synod/console/"


def console_routes(journal: Journal, feed: SharedFeed, nursery: trio.Nursery) -> list[Route]:
    """Return the routes of one process. What outlasts a request runs in ``nursery``."""
    past, timeline, terminals = Past(journal, feed), Timeline(journal), Terminals(nursery)
    nursery.start_soon(past.run)

    async def marks(visit: Visit) -> Json:
        visit.require(wire.viewer_of(visit).entry)
        span_s = wire.number(visit, "span")
        return await timeline.marks(int((visit.api.wall() - span_s) * 1000) if span_s else 0)

    return [
        Route(files.PATH, files.serve, is_public=True),
        Route(files.PATH.rstrip("/"), files.serve, is_public=True),
        _route("GET", "session", partial(details.session, Alerts(journal))),
        _route("GET", "changes", partial(changes, past, timeline)),
        _route("GET", "timeline", marks),
        *(_route("GET", kind, partial(details.detail, past, kind)) for kind in KINDS),
        _route("GET or POST", "rollback", rollback.respond),
        _route("GET", "deployments", partial(deployments.earlier, past)),
        _route("GET", "definitions", partial(definitions.families, past)),
        _route("GET", "definition", partial(definitions.definition, past)),
        _route("GET", "balancers", partial(details.balancers, past)),
        _route("GET", "attempts", partial(jobs.attempts, past)),
        _route("GET", "shares", partial(jobs.shares, past)),
        _route("GET", "teams", details.teams),
        _route("GET", "nodes", Nodes(journal).respond),
        _route("GET", "commits", partial(commits, timeline)),
        _route("GET", "logs", partial(inside.logs, past)),
        _route("GET", "usage", partial(usage.usage, past)),
        _route("GET", "traffic", usage.traffic),
        _route("POST", "terminal/open", terminals.open),
        _route("GET", "terminal/screen", terminals.screen),
        _route("POST", "terminal/type", terminals.type),
        _route("POST", "terminal/close", terminals.close),
    ]


def _route(methods: str, name: str, handler: Callable[[Visit], Awaitable[Json | Reply]]) -> Route:
    async def respond(visit: Visit) -> Reply:
        wire.require_method(visit, *methods.split(" or "))
        with wire.explained():
            said = await handler(visit)
        return said if isinstance(said, Reply) else wire.answer(said)

    return Route(DATA + name, respond, is_local=name in ("terminal/type", "terminal/close"))
