"""From a commit to Marathon's events, for ``synod.api.stream.hub``. PURE.

An event's ``resource`` is its ``eventType``. Its ``service`` is the ids of the apps that it is about, and the
task definitions whose contents it shows, with spaces between them: a reader must be allowed to see them all.
"""

import json
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from cluster import keys
from cluster.keys import Kind, Parsed
from cluster.records.marathon import AppDeployment
from cluster.state import ClusterState
from journal.commits import Commit
from synod.api.auth.policy.principals import ROOT
from synod.api.ecs.arns import EcsArns
from synod.api.marathon import present
from synod.api.marathon.catalog import AppView, Catalog
from synod.api.marathon.fields import Json
from synod.api.stream.event import LAST, Event, Position, Type, iso

_ROOT = {"id": "/"}
"""Stands for the trees of all apps before and after a plan. The Python client fails without them."""


class _Draft(NamedTuple):
    name: str
    members: Json
    subjects: Sequence[str]
    type: Type
    team: str = ""


class _Seen(NamedTuple):
    """What the events are a difference of."""

    apps: dict[str, tuple[AppView, Json]]
    tasks: dict[str, tuple[AppView, Json, str]]
    deployments: dict[str, AppDeployment]


def fold(cluster: str, state: ClusterState, commit: Commit, arns: EcsArns) -> list[Event]:
    """Apply a commit to the state, and return the events of one cluster's apps."""
    changed = [it for change in commit.changes if (it := keys.parse(change.key)) and it.cluster == cluster]
    before = _look(Catalog(state, cluster, ROOT, arns), changed)
    state.apply(commit)
    after = _look(Catalog(state, cluster, ROOT, arns), changed)
    drafts = [*_of_apps(before, after), *_of_tasks(before, after), *_of_deployments(before, after)]
    events = []
    for number, draft in enumerate(drafts, 1):
        data = json.dumps({"eventType": draft.name, "timestamp": iso(commit.time_ms / 1000), **draft.members})
        event = Event(
            position=Position(commit.revision, LAST if number == len(drafts) else number),
            type=draft.type,
            time_ms=commit.time_ms,
            cluster=cluster,
            service=" ".join(draft.subjects),
            resource=draft.name,
            team=draft.team,
            json=data.encode(),
        )
        events.append(event)
    return events


def _look(catalog: Catalog, changed: Sequence[Parsed]) -> _Seen:
    state, cluster, seen = catalog.state, catalog.cluster, _Seen({}, {}, {})
    for key in changed:
        if key.kind in (Kind.APP, Kind.SERVICE) and (app := catalog.named(key.service)):
            seen.apps[app.id] = app, present.definition(app)
        elif key.kind in (Kind.TASK, Kind.STATUS) and (view := state.task(cluster, key.task)):
            if app := catalog.named(view.task.service, or_removed=True, or_draining=True):
                seen.tasks[view.id] = app, present.task(app, view), present.message(view)
        elif key.kind is Kind.APP_DEPLOYMENT and (at := state.records(key.kind, cluster).get(key.name)):
            seen.deployments[key.name] = at.record
    return seen


def _of_apps(before: _Seen, after: _Seen) -> Iterator[_Draft]:
    for id, (app, shown) in after.apps.items():
        if id not in before.apps or before.apps[id][1] != shown:
            members = {"clientIp": "", "uri": f"/v2/apps{id}", "appDefinition": shown}
            yield _Draft("api_post_event", members, [id, *app.foreign], Type.SERVICE, app.view.service.team)
    for id, (app, _) in before.apps.items():
        if id not in after.apps:
            yield _Draft("app_terminated_event", {"appId": id}, [id], Type.SERVICE, app.view.service.team)


def _of_tasks(before: _Seen, after: _Seen) -> Iterator[_Draft]:
    for id, (app, task, message) in after.tasks.items():
        was = before.tasks[id][1] if id in before.tasks else {"healthCheckResults": []}
        about = {"appId": app.id, "taskId": id, "version": task["version"]}
        whose = [app.id], Type.TASK, app.view.service.team
        if any(was.get(name) != task[name] for name in ("state", "ports", "ipAddresses")):
            where = {name: task[name] for name in ("slaveId", "host", "ports", "ipAddresses")}
            members = {**about, **where, "taskStatus": task["state"], "message": message}
            yield _Draft("status_update_event", members, *whose)
        if task["healthCheckResults"] not in ([], was["healthCheckResults"]):
            members = {**about, "instanceId": id, "alive": task["healthCheckResults"][0]["alive"]}
            yield _Draft("health_status_changed_event", members, *whose)


def _of_deployments(before: _Seen, after: _Seen) -> Iterator[_Draft]:
    def draft(name: str, id: str, deployment: AppDeployment, step: int | None = None) -> _Draft:
        plan = {**present.plan(id, deployment), "original": _ROOT, "target": _ROOT}
        members: Json = {"id": id} if step is None else {"currentStep": plan["steps"][step]}
        return _Draft(name, {**members, "plan": plan}, [it.app for it in deployment.actions], Type.DEPLOYMENT)

    for id, was in before.deployments.items():
        if id not in after.deployments and not was.has_succeeded:
            yield draft("deployment_failed", id, was)
    for id, deployment in after.deployments.items():
        if (old := before.deployments.get(id)) and not old.has_succeeded:
            yield draft("deployment_step_success", id, deployment, old.step)
        if deployment.has_succeeded:
            yield draft("deployment_success", id, deployment)
        else:
            yield draft("deployment_info", id, deployment, deployment.step)
