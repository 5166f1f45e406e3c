"""Marathon's app and group files, for ``synod apply``."""

import json
from collections.abc import Mapping

from cluster.deployments.projects import earlier_failures, failed_only_earlier, failure_of, is_up
from cluster.keys import check_name
from cluster.state import ClusterState
from cluster.status.health import service_health
from schedulers.marathon.steps import deployments_of, service_of
from synod.api.aws.errors import ApiError
from synod.api.marathon import ids
from synod.api.marathon.calls import catalog_of, deploy, divided
from synod.api.marathon.catalog import Catalog
from synod.api.marathon.change import Change
from synod.api.marathon.fields import Fields
from synod.api.marathon.requests import put_app, put_group
from synod.api.marathon.spec import app_id
from synod.commands.services import progress_lines
from synod.commands.session import Json, Misused, Session, validating
from synod.commands.waiting import wait_showing


async def apply_apps(
    session: Session, *, cluster: str, documents: Mapping[str, str], team: str = "", dry_run: bool = False
) -> Json:
    """Create or update apps and groups in as few deployments as can be. They replace any in their way.

    ``documents``: the JSON of each, by where it is from. Nothing is deleted, and an app without ``instances``
    keeps its count. Returns each app's and group's spec before and after.
    """
    with validating():
        check_name(cluster, "cluster")
        try:
            values = {f"{source}:": json.loads(text) for source, text in documents.items()}
        except RecursionError:
            raise Misused("the JSON is nested too deeply") from None
    await session.feed()
    call, ignored = await session.context(), list[str]()

    def ask(catalog: Catalog) -> Change:
        change = Change(force=True, team=team, is_additive=True, warn=ignored.append)
        for path, value in values.items():
            body = Fields(value, path)
            if body.given.keys() & {"apps", "groups"}:
                put_group(catalog, change, body, ids.resolve(body.text("id"), path=body.at("id")))
            else:
                put_app(catalog, change, body, app_id(body, ids.ROOT), merges=False)
        return change

    catalog = catalog_of(call, cluster)
    try:
        plan, parts = divided(call, catalog, change := ask(catalog))
    except ApiError as error:
        for detail in error.fields.get("details", ()):
            where = "" if detail["path"] == "/" else f"{detail['path']}: "
            raise Misused(where + detail["errors"][0], "Nothing was changed.") from None
        raise
    for warning in ignored:
        session.note(f"synod: warning: {warning}")
    described = []
    for id, dependencies in change.groups.items():
        known = catalog.groups.get(id)
        before = {"dependencies": list(known.dependencies)} if known else None
        described.append(_entry("group", id, before, {"dependencies": list(dependencies or ())}, change))
    for id in change.apps:
        spec = catalog.apps[id].spec if id in catalog.apps else None
        described.append(_entry("app", id, spec, plan.specs.get(id, spec), change))
    if dry_run or all(each["before"] == each["after"] for each in described):
        return {"described": described}
    plan = await deploy(call, cluster, ask, session.permissions.require_all, parts)
    await session.warn_no_scheduler()
    return {"described": described, "deployment": plan.id}


async def wait_apps(session: Session, *, cluster: str, names: tuple[str, ...]) -> Json:
    """Return once the apps with these ids are deployed and healthy, or as soon as one has a ``failure``."""
    services = {ids.service_name(id): id for id in map(ids.resolve, names)}
    for name in services:
        await session.permissions.require("ecs:DescribeServices", f"service/{cluster}/{name}", cluster)
    await session.send({"resume": ("WaitApps", {"cluster": cluster, "names": names})})
    state = (await session.feed()).state
    earlier = earlier_failures(filter(None, (service_of(state, cluster, name) for name in services)))
    state = await wait_showing(
        session,
        lambda state: _outcome(state, cluster, services, earlier) is not None,
        lambda state: progress_lines(state, cluster, services),
    )
    return {"cluster": cluster, "failure": _outcome(state, cluster, services, earlier) or ""}


def _outcome(
    state: ClusterState, cluster: str, services: Mapping[str, str], earlier: Mapping[str, int]
) -> str | None:
    """Return why an app will not be up; "" if all are up; None until either is known."""
    deployments = [at.record for at in deployments_of(state, cluster).values()]
    pending = {action.service for each in deployments for action in each.pending}
    is_ready = not any(action.service in services for each in deployments for action in each.actions)
    for name in sorted(services.keys() - pending):  # those still have their old version
        if (view := service_of(state, cluster, name)) is None:
            return f"app {services[name]} is not up: it was deleted"
        health = service_health(state, view, view.service.desired_count)
        is_excused = failed_only_earlier(state, view, view.service.desired_count, earlier)
        if failure := failure_of(state, view, health, is_excused=is_excused):
            return f"app {services[name]} is not up: {failure}"
        is_ready &= is_up(health, is_one_shot=False, is_excused=is_excused)
    return "" if is_ready else None


def _entry(kind: str, id: str, before: Json | None, after: Json | None, change: Change) -> Json:
    source = change.paths[id].rpartition(":")[0]
    return {"kind": kind, "name": id, "source": source, "before": before, "after": after}
