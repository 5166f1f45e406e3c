"""What both of Blox's ports share. Each is an ``App`` with one route, so the API's gate guards it."""

from __future__ import annotations

import json
import re
from collections.abc import Awaitable, Callable, Collection, Sequence
from dataclasses import replace
from urllib.parse import parse_qsl, unquote

from api.auth.policy.needs import Need
from api.auth.policy.tenants import TEAM
from api.aws.errors import ApiError, invalid
from api.core.app import App
from api.core.routes import Route, Visit
from api.ecs.arns import EcsArns
from cluster.arn import name_in
from journal.http import Reply, Request, text
from journal.http.messages import Respond

JSON = "application/json; charset=UTF-8"
NO_PAGE = "404 page not found"
BASE = "/v1/"

Call = tuple[str, str, Callable[..., Awaitable[Reply]]]
"""A method, a pattern of the path behind ``BASE``, and what gets the visit and the pattern's groups."""


def port(app: App, calls: Sequence[Call]) -> Respond:
    """Return what serves these calls and the probes behind the gate of ``app``, and nothing else."""

    async def dispatch(visit: Visit) -> Reply:
        path = unquote(visit.request.path).removeprefix(BASE)
        for method, pattern, handler in calls:
            if method == visit.request.method and (found := re.fullmatch(pattern, path, re.ASCII)):
                await visit.api.live.latest()
                return await handler(visit, *found.groups())
        raise not_found(NO_PAGE)

    guarded = replace(app, services=(), routes=[Route(BASE, dispatch)])

    async def respond(request: Request) -> Reply:
        if not request.path.startswith(BASE) and request.path not in ("/livez", "/readyz"):
            return text(NO_PAGE, 404)
        reply = await guarded.respond(request)
        if reply.content_type != "application/json":  # which only errors are
            return reply
        said = json.loads(reply.body)["message"].encode("utf-8", "backslashreplace").decode()
        if reply.status == 500:
            app.api.log.warning("blox.request_failed", reason=said)
            said = "Unexpected internal server error"
        return replace(text(said, reply.status), headers=reply.headers)

    return respond


def not_found(message: str) -> ApiError:
    return ApiError("NotFound", message, status=404)


def encoded(value: object) -> bytes:
    return json.dumps(value, separators=(",", ":")).encode()


def answer(value: object) -> Reply:
    return Reply(encoded(value) + b"\n", 200, JSON)


def arns_of(visit: Visit) -> EcsArns:
    return visit.api.arns(EcsArns)


def need(visit: Visit, action: str, cluster: str, arn: str, team: str | None = None) -> Need:
    """Return the permission for an action of ECS on something in a cluster. ``team``: whose it is."""
    known = {} if team is None else {TEAM: team}
    return Need(f"ecs:{action}", arn, {"ecs:cluster": arns_of(visit).cluster(cluster), **known})


def filters(visit: Visit, known: Collection[str], unsupported: str) -> dict[str, str]:
    """Return the query's parameters. ``unsupported``: what this port calls others. Raises ``ApiError``."""
    pairs = parse_qsl(visit.request.query_string, keep_blank_values=True)
    pairs = [pair for pair in pairs if not pair[0].startswith("X-Amz-")]  # of a presigned URL
    if any(name not in known for name, _ in pairs):
        raise invalid(f"At least one of the filters provided is {unsupported}")
    if len(dict(pairs)) < len(pairs):
        raise invalid("At least one of the filters provided is specified multiple times")
    return dict(pairs)


def cluster_named(given: str) -> str:
    """Return the name of a cluster that is given by name or ARN. Raises ``ApiError``."""
    name = name_in(given, "ecs", "cluster/") or given
    if not re.fullmatch(r"[\w-]{1,255}", name, re.ASCII):
        raise invalid("Invalid cluster ARN or name")
    return name
