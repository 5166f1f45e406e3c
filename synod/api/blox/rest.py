"""REST helpers shared by Blox's two ports."""

import json
import re
from collections.abc import Collection, Sequence
from urllib.parse import parse_qsl

from cluster.arn import cluster_in
from journal.http import Reply, text
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.tenants import TEAM
from synod.api.aws.errors import ApiError, invalid
from synod.api.core.calls import Api
from synod.api.core.ports import Call, Dialect, as_text
from synod.api.core.routes import Visit
from synod.api.ecs.arns import EcsArns

JSON = "application/json; charset=UTF-8"
NO_PAGE = "404 page not found"
BASE = "/v1/"


def dialect(api: Api, calls: Sequence[Call], name: str = "blox") -> Dialect:
    def failure(error: ApiError) -> Reply:
        if error.status != 500:
            return as_text(error)
        api.log.warning("blox.request_failed", reason=error.message)
        return text("Unexpected internal server error", 500)

    return Dialect(name=name, calls=calls, failure=failure, base=BASE, not_found=NO_PAGE)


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
    name = cluster_in(given) or given
    if not re.fullmatch(r"[\w-]{1,255}", name, re.ASCII):
        raise invalid("Invalid cluster ARN or name")
    return name
