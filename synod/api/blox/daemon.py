"""The daemon scheduler's calls. Each needs the ECS permissions for the environment's service."""

import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any
from urllib.parse import quote
from uuid import UUID

from cluster import update
from cluster.codec import Record, RecordInvalid
from cluster.deployments.rollback import as_it_ran
from cluster.offers import together
from cluster.records.environments import ENVIRONMENTS, Deployed, Environment, Release, environment_key
from cluster.state import ClusterState
from cluster.update import SetAside, Table
from journal.http import Reply
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.api.auth.policy.charging import payer_of, stored_payer
from synod.api.auth.policy.needs import Need
from synod.api.aws.errors import ApiError, invalid, translate
from synod.api.aws.protocols import json
from synod.api.blox import environments
from synod.api.blox.environments import Change
from synod.api.blox.progress import deployments_of, service_of
from synod.api.blox.rest import JSON, NO_PAGE, answer, arns_of, cluster_named, filters, need, not_found
from synod.api.console.wire import call_of
from synod.api.core.ports import Call
from synod.api.core.quotas import share_refusal
from synod.api.core.routes import Visit
from synod.api.ecs.expressions import check_constraint
from synod.api.ecs.find import definition_of, require_cluster
from synod.api.ecs.rights import to_run
from synod.api.secretsmanager.lookup import exactly

TABLE = Table(Environment, environment_key, ENVIRONMENTS)
ENVIRONMENTS_MAX = 1_000
EMPTY = Reply(b"", 200, JSON)

_NAME = "^[a-zA-Z0-9-_]{1,30}$"
_TOKEN = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@dataclass(frozen=True, slots=True, kw_only=True)
class _InstanceGroup(Record):
    cluster: str = ""
    query: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class _Body(Record):
    """What creates or updates an environment. What GET returned may be sent back."""

    name: str = ""
    instance_group: _InstanceGroup = _InstanceGroup()
    task_definition: str = ""
    minimum_healthy_percent: int | None = None
    deployment_token: str = ""
    health: str = ""
    team: str = ""

    def problem(self) -> str | None:
        if strange := [*self.extra, *self.instance_group.extra]:  # a mistyped query would mean all instances
            return f"{strange[0][:60]!r} in body is not a known property"
        is_percent = 0 <= (self.minimum_healthy_percent or 0) <= 100
        return None if is_percent else "minimumHealthyPercent in body should be 0 to 100"


# -- environments ---------------------------------------------------------------------


async def ping(visit: Visit) -> Reply:
    return EMPTY


async def create_environment(visit: Visit) -> Reply:
    body = _body(visit)
    if not re.fullmatch(_NAME, body.name):
        raise _not_valid(f"name in body should match '{_NAME}'")
    if not (body.instance_group.cluster and body.task_definition):
        missing = "instanceGroup.cluster" if body.task_definition else "taskDefinition"
        raise _not_valid(f"{missing} in body is required")
    new = Environment(
        name=body.name,
        id=_new_id(visit),
        cluster=cluster_named(body.instance_group.cluster),
        token=_new_id(visit),
        release=_release(body, Release(task_definition="")),
    )
    payer = payer_of(visit.who, visit.api.live.state, new.cluster, body.team)
    new = replace(new, team=payer.team, confined=payer.confined)
    visit.require(_need(visit, "CreateService", new))
    payer.check_name("environment", new.name)
    new = await _runnable(visit, new)
    owner = visit.api.teams.owner
    owners = [other.team or owner(other.cluster) for other in await _all(visit)]
    if why := share_refusal(new.team or owner(new.cluster), owners, ENVIRONMENTS_MAX, "environments"):
        raise invalid(why)
    if not await TABLE.create(visit.api.journal, new.name, new, label=f"blox environment {new.name}"):
        raise invalid(f"An environment with name {new.name} already exists")
    return answer(_environment(visit, new))


async def list_environments(visit: Visit) -> Reply:
    given = filters(visit, ("cluster",), "not supported").get("cluster")
    cluster = cluster_named(given) if given else None
    found = (it for it in await _all(visit) if cluster in (None, it.cluster))
    visible = (it for it in found if visit.may(_need(visit, "DescribeServices", it)))
    return answer({"items": [_environment(visit, it) for it in visible]})


async def get_environment(visit: Visit, name: str) -> Reply:
    environment, _ = await _read(visit, name, "DescribeServices")
    return answer(_environment(visit, environment))


async def update_environment(visit: Visit, name: str) -> Reply:
    """Change what the next deployment brings, and the token that it takes. What is left out stays."""
    body = _body(visit)

    async def decide(old: Environment) -> Change:
        cluster = cluster_named(body.instance_group.cluster or old.cluster)
        if body.name not in ("", name) or cluster != old.cluster:
            raise invalid("The name and the cluster of an environment cannot be changed")
        if body.team not in ("", old.team):
            raise invalid("The team of an environment cannot be changed")
        new = replace(old, token=_new_id(visit), release=_release(body, old.release))
        return Change(await _runnable(visit, new))

    return answer(_environment(visit, await _change(visit, name, decide)))


async def delete_environment(visit: Visit, name: str) -> Reply:
    force = filters(visit, ("force",), "not supported").get("force", "false")
    if force not in ("true", "false"):
        raise invalid("force should be true or false")

    def decide(old: Environment) -> Change:
        return environments.delete(visit.api.live.state, old, force=force == "true")

    try:
        await _change(visit, name, decide, "DeleteService")
    except SetAside:  # its cluster is unknown, and its service stays
        visit.require(Need("ecs:DeleteService"))
        await TABLE.delete(visit.api.journal, name, label=f"blox environment {name}")
    except ApiError as error:
        if error.status != 404:
            raise
    return EMPTY


# -- deployments ----------------------------------------------------------------------


async def create_deployment(visit: Visit, name: str) -> Reply:
    token = visit.request.query.get("deploymentToken", "")
    if not _TOKEN.fullmatch(token):
        raise not_found(NO_PAGE)

    def checked(old: Environment) -> Environment:
        environments.check_token(visit.api.live.state, old, token)
        return old

    return await _deploy(visit, name, checked)


async def roll_back(visit: Visit, name: str) -> Reply:
    """Deploy an earlier release again, at once, whatever is in progress."""
    to = filters(visit, ("deploymentId",), "not supported").get("deploymentId")

    def reverted(old: Environment) -> Environment:
        release = environments.earlier_release(old) if to is None else _find(visit, old, to).release
        return replace(old, token=_new_id(visit), release=release)

    environment, _ = await _read(visit, name, "UpdateService")
    definition = reverted(environment).release.task_definition
    view = service_of(visit.api.live.state, environment)
    digests = (await as_it_ran(visit.api.journal, view, definition)).image_digests if view else {}
    return await _deploy(visit, name, reverted, {definition: digests})


async def _deploy(
    visit: Visit,
    name: str,
    prepared: Callable[[Environment], Environment],
    ran: Mapping[str, Mapping[str, str]] | None = None,
) -> Reply:
    """``ran``: the image digests to deploy again, by task definition."""

    async def decide(old: Environment) -> Change:
        wanted = await _runnable(visit, prepared(old))
        digests = (ran or {}).get(wanted.release.task_definition)
        return environments.deploy(visit.api.live.state, wanted, _new_id(visit), visit.api.wall(), digests)

    environment = await _change(visit, name, decide)
    return answer(_deployment(visit, environment, environment.deployments[0]))


async def stop_deployment(visit: Visit, name: str, deployment: str) -> Reply:
    def decide(old: Environment) -> Change:
        return environments.stop(visit.api.live.state, old, _find(visit, old, deployment), visit.api.wall())

    environment = await _change(visit, name, decide)
    return answer(_deployment(visit, environment, _find(visit, environment, deployment)))


async def list_deployments(visit: Visit, name: str) -> Reply:
    environment, _ = await _read(visit, name, "DescribeServices")
    found = deployments_of(visit.api.live.state, environment)
    return answer({"items": [_deployment(visit, environment, it) for it in found]})


async def get_deployment(visit: Visit, name: str, deployment: str) -> Reply:
    environment, _ = await _read(visit, name, "DescribeServices")
    return answer(_deployment(visit, environment, _find(visit, environment, deployment)))


def _find(visit: Visit, environment: Environment, deployment: str) -> Deployed:
    for deployed in deployments_of(visit.api.live.state, environment):
        if deployed.id == deployment:
            return deployed
    raise not_found(f"Deployment {quote(deployment[:255])} does not exist for environment {environment.name}")


# -- the journal ----------------------------------------------------------------------


async def _all(visit: Visit) -> list[Environment]:
    found = await visit.api.list(TABLE)
    await visit.api.live.latest()  # their services were written with them
    return list(found.values())


async def _read(visit: Visit, name: str, action: str) -> tuple[Environment, int]:
    """Return an environment and its revision, once the state is as new. Raises ``ApiError``."""
    environment, revision = await TABLE.read(visit.api.journal, name)
    if environment is None:
        raise not_found(f"Environment {quote(name)} does not exist")
    await visit.api.live.reached(revision)
    visit.require(_need(visit, action, environment))
    return environment, revision


async def _change(
    visit: Visit,
    name: str,
    decide: Callable[[Environment], Change | Awaitable[Change]],
    action: str = "UpdateService",
) -> Environment:
    """Change an environment and its service in one offer. Return the environment as it last was."""

    async def offer(_: ClusterState) -> tuple[Offer, Environment]:
        old, revision = await _read(visit, name, action)
        decided: Change = await update.resolved(decide(old))
        new, of_service = decided
        own = TABLE.offer(name, new, revision, label=f"blox environment {name}")
        return together(own, of_service) if of_service else own, new or old

    return await update.change(visit.api.journal, visit.api.live, offer)


# -- what comes and goes ----------------------------------------------------------------


def _body(visit: Visit) -> _Body:
    with translate(RecordInvalid, _not_valid):
        return _Body.from_map(json.load(visit.request.body))


def _not_valid(why: str) -> ApiError:
    return invalid(f"validation failure list:\n{why}")


def _release(body: _Body, before: Release) -> Release:
    query, percent = body.instance_group.query, body.minimum_healthy_percent
    if query:
        check_constraint({"type": "memberOf", "expression": query}, _not_valid)
    return Release(
        task_definition=body.task_definition or before.task_definition,
        query=before.query if query is None else query,
        minimum_healthy_percent=before.minimum_healthy_percent if percent is None else percent,
    )


async def _runnable(visit: Visit, environment: Environment) -> Environment:
    """Return it with the revision of its task definition, if the caller can run that. Raises ``ApiError``."""
    state, arns, release = visit.api.live.state, arns_of(visit), environment.release
    needs = to_run(state, arns, environment.cluster, release.task_definition, teams=visit.api.teams.names())
    visit.require(*[await exactly(call_of(visit), need) for need in needs])
    try:
        require_cluster(state, environment.cluster)
        definition = definition_of(state, arns, release.task_definition)
    except ApiError as error:
        raise not_found(error.message) from None
    confined = environment.confined or environment.team in visit.who.tenant_of(environment.cluster)
    stored_payer(state, environment.cluster, environment.team, confined).check(definition)
    return replace(environment, confined=confined, release=replace(release, task_definition=definition.name))


def _need(visit: Visit, action: str, environment: Environment) -> Need:
    service = arns_of(visit).service(environment.cluster, environment.service_name)
    return need(visit, action, environment.cluster, service, environment.team)


def _new_id(visit: Visit) -> str:
    return str(UUID(int=visit.api.rng.getrandbits(128), version=4))


def _environment(visit: Visit, environment: Environment) -> Mapping[str, Any]:
    arns, release = arns_of(visit), environment.release
    newest = deployments_of(visit.api.live.state, environment)[:1]
    query = {"query": release.query} if release.query else {}
    return {
        "name": environment.name,
        **({"team": environment.team} if environment.team else {}),
        "deploymentToken": environment.token,
        "instanceGroup": {"cluster": arns.cluster(environment.cluster), **query},
        "taskDefinition": arns.definition(release.task_definition),
        "minimumHealthyPercent": release.minimum_healthy_percent,
        "health": "healthy" if all(it.is_healthy for it in newest) else "unhealthy",
    }


def _deployment(visit: Visit, environment: Environment, deployed: Deployed) -> Mapping[str, Any]:
    arns = arns_of(visit)
    return {
        "id": deployed.id,
        "status": deployed.status,
        "taskDefinition": arns.definition(deployed.release.task_definition),
        "environmentName": environment.name,
        "failedInstances": [arns.instance(environment.cluster, it) for it in deployed.failed_instances],
    }


_ONE = "environments/([^/]{1,255})"
CALLS: list[Call] = [
    ("GET", "ping", ping),
    ("GET", "environments", list_environments),
    ("POST", "environments", create_environment),
    ("GET", _ONE, get_environment),
    ("PUT", _ONE, update_environment),
    ("DELETE", _ONE, delete_environment),
    ("POST", f"{_ONE}/rollback", roll_back),
    ("GET", f"{_ONE}/deployments", list_deployments),
    ("POST", f"{_ONE}/deployments", create_deployment),
    ("GET", f"{_ONE}/deployments/([^/]+)", get_deployment),
    ("POST", f"{_ONE}/deployments/([^/]+)/stop", stop_deployment),
]
