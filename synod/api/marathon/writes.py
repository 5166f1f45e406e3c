"""The calls that change apps, groups, tasks and deployments."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import replace

from cluster import offers
from cluster.kinds import Kind
from cluster.offers.common import delete_if
from cluster.offers.tasks import stopping
from cluster.records import StopCode
from cluster.state import ClusterState, TaskView
from journal.http import Reply
from journal.offers import Offer
from synod.api.auth.policy.charging import on_work
from synod.api.auth.policy.needs import Need
from synod.api.marathon import ids, present, requests
from synod.api.marathon.calls import Asked, answer, bad_request, planned, started
from synod.api.marathon.catalog import AppView, Catalog, spec_of
from synod.api.marathon.change import Change, to_cancel
from synod.api.marathon.errors import conflict, not_found, unprocessable
from synod.api.marathon.fields import Fields, Json, items
from synod.api.marathon.spec import app_id

KILLED_MAX = 100
"""Tasks in one offer. Without ``scale`` a call takes as many offers as it needs."""
KILL_REASON = "Killed through Marathon's API"

Chosen = list[tuple[AppView, TaskView]]


async def create_app(asked: Asked) -> Reply:
    id = app_id(asked.body(), ids.ROOT)

    def ask(catalog: Catalog, change: Change) -> None:
        if catalog.find(id):
            raise conflict(f"An app with id [{id}] already exists.")
        requests.put_app(catalog, change, asked.body(), id, merges=False)

    plan, catalog = await asked.deploy(ask), asked.catalog
    shown = present.app(catalog, catalog.get(id), ["tasks"]) | {"deployments": [{"id": plan.id}]}
    return answer(shown, 201, {"location": f"/v2/apps{id}", "marathon-deployment-id": plan.id})


async def put_apps(asked: Asked, id: str | None = None) -> Reply:
    """PUT and PATCH, of one app or of a list. Only PUT creates."""
    is_patch = asked.visit.request.method == "PATCH"
    merges = is_patch or asked.flag("partialUpdate", default=True)
    is_new = id is not None and asked.catalog.find(ids.resolve(id)) is None

    def ask(catalog: Catalog, change: Change) -> None:
        for item in items(asked.json(), "") if id is None else [(asked.json(), "")]:
            body = Fields(*item)
            target = app_id(body if id is None else Fields({"id": id}, ""), ids.ROOT)
            if is_patch:
                catalog.get(target)
            requests.put_app(catalog, change, body, target, merges=merges)

    return started(await asked.deploy(ask), 201 if is_new else 200)


async def restart_app(asked: Asked, id: str) -> Reply:
    def ask(catalog: Catalog, change: Change) -> None:
        app = catalog.get(ids.resolve(id))
        change.apps[app.id], change.restarts = app.spec, True

    return started(await asked.deploy(ask))


async def delete_app(asked: Asked, id: str) -> Reply:
    def ask(catalog: Catalog, change: Change) -> None:
        change.apps[catalog.get(ids.resolve(id)).id] = None

    return started(await asked.deploy(ask, forces=True))


async def create_pod(_asked: Asked) -> Reply:
    raise unprocessable("", "not supported: pods; use an app, or a service with several containers")


# -- groups ---------------------------------------------------------------------------


async def create_group(asked: Asked, parent: str) -> Reply:
    def ask(catalog: Catalog, change: Change) -> None:
        body = asked.body()
        id = ids.resolve(body.text("id"), ids.resolve(parent))
        if id in catalog.visible_groups:
            raise conflict(f"Group {id} is already created. Use PUT to change this group.")
        requests.put_group(catalog, change, body, id)

    return started(await asked.deploy(ask), 201)


async def put_group(asked: Asked, given: str, version: str = "") -> Reply:
    def ask(catalog: Catalog, change: Change) -> None:
        id = ids.resolve(given)
        body = Fields({"version": version}, "") if version else asked.body()
        if named := body.text("id"):
            if id == ids.ROOT:
                id = ids.resolve(named)
            elif id not in (ids.resolve(named), ids.resolve(named, ids.parent(id))):
                body.fail("id", f"it differs from {id} in the URL")
        if "scaleBy" in body.given:
            requests.require_group(catalog, id)
            requests.scale_group(catalog, change, body, id)
        elif body.given.keys() - {"id"} == {"version"}:
            requests.require_group(catalog, id)
            versions = requests.apps_at(catalog, id, body.text("version"))
            change.apps = {app: spec_of(each) if each else None for app, each in versions.items()}
        else:
            requests.put_group(catalog, change, body, id)

    if asked.flag("dryRun"):
        catalog, change = asked.catalog, Change(force=True)
        ask(catalog, change)
        return answer({"steps": present.plan("", planned(asked.call, catalog, change).deployment)["steps"]})
    return started(await asked.deploy(ask))


async def delete_group(asked: Asked, id: str) -> Reply:
    def ask(catalog: Catalog, change: Change) -> None:
        requests.require_group(catalog, ids.resolve(id))
        requests.delete_group(catalog, change, ids.resolve(id))

    return started(await asked.deploy(ask, divides=True))


# -- deployments and the queue --------------------------------------------------------


async def delete_deployment(asked: Asked, id: str) -> Reply:
    """Roll a deployment back. With force, only drop it: what it has applied stays, the rest never is."""

    def require(catalog: Catalog) -> None:
        if id not in catalog.deployments or not catalog.sees_deployment(catalog.deployments[id]):
            raise not_found("DeploymentPlan", id)

    def roll_back(catalog: Catalog, change: Change) -> None:
        require(catalog)
        requests.roll_back(catalog, change, id)

    def drop(state: ClusterState) -> Offer:
        require(catalog := asked.catalog)
        asked.visit.require(*to_cancel(catalog, catalog.deployments[id]))
        revision = state.records(Kind.APP_DEPLOYMENT, asked.cluster)[id].revision
        return delete_if(Kind.APP_DEPLOYMENT.key(asked.cluster, id), revision, f"marathon: cancel {id}")

    if not asked.flag("force"):
        return started(await asked.deploy(roll_back))
    await asked.call.commit(drop)
    return Reply(b"", 202)


async def reset_delay(asked: Asked, id: str) -> Reply:
    """End the scheduler's present backoff. Further failures start it again."""

    def decide(_state: ClusterState) -> Offer | None:
        app = (catalog := asked.catalog).get(ids.resolve(id))
        asked.visit.require(catalog.on_service("UpdateService", app.id))
        view = app.view
        deployments = tuple(replace(each, next_attempt_at=0.0) for each in view.rollout.deployments)
        if view.desired is None or view.progress is None or deployments == view.rollout.deployments:
            return None
        return offers.put_rollout(
            view.cluster,
            view.name,
            replace(view.rollout, deployments=deployments),
            before=view.rollout,
            revision=view.progress.revision,
            service_revision=view.desired.revision,
        )

    await asked.call.commit(decide)
    return Reply(b"", 204)


# -- tasks ----------------------------------------------------------------------------


async def kill_app_tasks(asked: Asked, id: str) -> Reply:
    def choose(catalog: Catalog) -> Chosen:
        app, host = catalog.get(ids.resolve(id)), asked.value("host")
        views = present.live_tasks(catalog, app)
        return [(app, view) for view in views if host in ("", "*", present.task(app, view)["host"])]

    return await _kill(asked, choose, lambda tasks: {"tasks": tasks})


async def kill_task(asked: Asked, id: str, task: str) -> Reply:
    def choose(catalog: Catalog) -> Chosen:
        app = catalog.get(ids.resolve(id))
        if not (chosen := [(app, view) for view in present.live_tasks(catalog, app) if view.id == task]):
            raise not_found("Task", task)
        return chosen

    return await _kill(asked, choose, lambda tasks: {"task": tasks[0]})


async def kill_tasks(asked: Asked) -> Reply:
    """As in Marathon, ids of tasks that do not exist are passed over."""
    body = asked.body()
    wanted = dict.fromkeys(body.texts("ids"))
    body.done()

    def choose(catalog: Catalog) -> Chosen:
        views = filter(None, (catalog.state.task(catalog.cluster, task) for task in wanted))
        pairs = ((catalog.named(view.task.service), view) for view in views if not view.stopped)
        return [(app, view) for app, view in pairs if app and catalog.sees(app.id)]

    return await _kill(asked, choose, lambda tasks: {"tasks": tasks})


async def _kill(
    asked: Asked, choose: Callable[[Catalog], Chosen], shown: Callable[[list[Json]], Json]
) -> Reply:
    if asked.flag("wipe"):
        raise bad_request("wipe is not supported: there are no persistent volumes")
    call = asked.call

    def stop(view: TaskView | None) -> Offer | None:
        return stopping(view, StopCode.USER_INITIATED, KILL_REASON, call.now()) if view else None

    def scale_down(catalog: Catalog, change: Change) -> None:
        chosen = choose(catalog)
        change.needs = list(_to_kill(catalog, chosen))
        stops = [(app.id, offer) for app, view in chosen if (offer := stop(view))]
        if len(stops) > KILLED_MAX:
            raise bad_request(
                f"At most {KILLED_MAX} tasks can be killed with scale: lower instances instead."
            )
        change.kills = [offer for _, offer in stops]
        for id, count in Counter(id for id, _ in stops).items():
            actual = catalog.apps[id].actual
            change.apps[id] = {**actual, "instances": max(0, actual["instances"] - count)}

    if asked.flag("scale"):
        return started(await asked.deploy(scale_down))
    chosen = choose(catalog := asked.catalog)
    for need in _to_kill(catalog, chosen):
        asked.visit.require(need)
    tasks = [present.task(app, view) for app, view in chosen]
    for start in range(0, len(tasks), KILLED_MAX):

        def decide(state: ClusterState, start: int = start) -> Offer | None:
            views = (state.task(asked.cluster, task["id"]) for task in tasks[start : start + KILLED_MAX])
            stops = list(filter(None, map(stop, views)))
            return offers.together(*stops) if stops else None

        await call.commit(decide)
    return answer(shown(tasks))


def _to_kill(catalog: Catalog, chosen: Chosen) -> Iterator[Need]:
    for _, view in chosen:
        yield on_work(catalog.arns, "ecs:StopTask", catalog.cluster, view.task.team, view.id)
