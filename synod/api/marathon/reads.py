"""Marathon's read-only calls. A listing has only what the caller may see."""

from collections import defaultdict
from collections.abc import Mapping

from cluster.storage.mesos_paths import marathon_id
from journal.http import Reply
from synod.api.marathon import ids, present
from synod.api.marathon.calls import Asked, answer
from synod.api.marathon.catalog import Catalog
from synod.api.marathon.fields import Json
from synod.api.marathon.requests import apps_at, group_versions, require_group, stored_version
from synod.api.marathon.selectors import selector

API_VERSION = "1.11.0"
"""The release of Marathon whose API this is. Clients choose their requests by it."""


def _embedded(asked: Asked) -> set[str]:
    """Clients say ``app.tasks``, ``apps.tasks`` or ``group.apps.tasks``."""
    names = {value.rpartition(".")[2] for value in asked.values("embed")}
    return names | ({"tasks", "lastTaskFailure"} if "failures" in names else set())


async def list_apps(asked: Asked) -> Reply:
    catalog, embed, selects = asked.catalog, _embedded(asked), selector(asked.value("label"))
    id, cmd = asked.value("id").lower(), asked.value("cmd").lower()
    apps = [
        present.app(catalog, app, embed)
        for app in catalog.visible()
        if id in app.id and cmd in app.spec.get("cmd", "").lower() and selects(app.spec["labels"])
    ]
    return answer({"apps": apps})


async def get_app(asked: Asked, id: str) -> Reply:
    catalog, embed = asked.catalog, ("tasks", "lastTaskFailure")
    if id.endswith("*"):
        apps = catalog.visible(ids.resolve(id[:-1]))
        return answer({"*": [present.app(catalog, app, embed) for app in apps]})
    return answer({"app": present.app(catalog, catalog.get(ids.resolve(id)), embed)})


async def list_versions(asked: Asked, id: str) -> Reply:
    app = asked.catalog.get(ids.resolve(id))
    versions = dict.fromkeys([app.version, *(each.version for each in app.versions)])
    return answer({"versions": [ids.version_text(version) for version in versions]})


async def get_version(asked: Asked, id: str, version: str) -> Reply:
    app = asked.catalog.get(ids.resolve(id))
    if ids.version_ms(version) == app.version:
        return answer(present.definition(app))
    return answer(present.version(stored_version(asked.catalog, app, version)))


async def list_tasks(asked: Asked, id: str | None = None) -> Reply:
    catalog = asked.catalog
    apps = catalog.visible() if id is None else [catalog.get(ids.resolve(id))]
    accepted = asked.visit.request.headers.get("accept", "")
    if "text/plain" in accepted and "json" not in accepted:
        return Reply("".join(line for app in apps for line in present.endpoints(catalog, app)).encode(), 200)
    tasks = [present.task(app, view) for app in apps for view in present.live_tasks(catalog, app)]
    states = {"running": [present.RUNNING], "staging": [present.STAGING, present.STARTING]}
    statuses = [*asked.values("status"), *asked.values("status[]")]
    wanted = {state for status in statuses for state in states.get(status.lower(), ())}
    return answer({"tasks": [task for task in tasks if not wanted or task["state"] in wanted]})


async def list_deployments(asked: Asked) -> Reply:
    catalog = asked.catalog
    deployments = catalog.deployments.items()
    return answer([present.deployment(id, it) for id, it in deployments if catalog.sees_deployment(it)])


async def get_group(asked: Asked, id: str) -> Reply:
    catalog, id, embed = asked.catalog, ids.resolve(id), _embedded(asked)
    require_group(catalog, id)
    return answer(_tree(catalog, id, {it.id: present.app(catalog, it, embed) for it in catalog.visible(id)}))


async def list_group_versions(asked: Asked, id: str) -> Reply:
    catalog, id = asked.catalog, ids.resolve(id)
    require_group(catalog, id)
    return answer([ids.version_text(version) for version in group_versions(catalog.visible(id))])


async def get_group_version(asked: Asked, id: str, version: str) -> Reply:
    catalog, id = asked.catalog, ids.resolve(id)
    require_group(catalog, id)
    apps = {app: present.version(it) for app, it in apps_at(catalog, id, version).items() if it}
    return answer(_tree(catalog, id, apps))


def _tree(catalog: Catalog, root: str, apps: Mapping[str, Json]) -> Json:
    members: defaultdict[str, list[Json]] = defaultdict(list)
    inner: defaultdict[str, list[Json]] = defaultdict(list)
    for id, app in apps.items():
        members[ids.parent(id)].append(app)
    for id in sorted((it for it in catalog.visible_groups if ids.is_within(it, root)), reverse=True):
        stored = catalog.groups.get(id)
        own = ids.version_text(stored.version if stored else 0)
        tree = {
            "id": id,
            "apps": members[id],
            "groups": inner[id][::-1],
            "pods": [],
            "dependencies": list(stored.dependencies) if stored else [],
            "version": max([own, *(each["version"] for each in (*members[id], *inner[id]))]),
        }
        inner[ids.parent(id)].append(tree)  # a group sorts before its members, so the root comes last
    return tree


async def get_queue(asked: Asked) -> Reply:
    return answer({"queue": list(present.queue(asked.catalog, asked.call.now()))})


async def list_pods(_asked: Asked) -> Reply:
    return answer([])


def _leader(asked: Asked) -> str:
    """Every process serves every call, so each is the leader."""
    return asked.visit.request.headers.get("host", "")


async def get_leader(asked: Asked) -> Reply:
    return answer({"leader": _leader(asked)})


async def get_info(asked: Asked) -> Reply:
    return answer(
        {
            "name": "marathon",
            "version": API_VERSION,
            "buildref": "synod",
            "elected": True,
            "leader": _leader(asked),
            "frameworkId": marathon_id(asked.cluster),
            "marathon_config": {"framework_name": "marathon", "features": ["task_killing"]},
            "zookeeper_config": {},
            "http_config": {},
        }
    )
