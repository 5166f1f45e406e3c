"""Converts request bodies to changes of apps and groups."""

import math
from collections.abc import Iterable
from contextlib import suppress

from cluster.records.marathon import AppVersion
from cluster.records.protections import Protection
from cluster.records.services import COUNT_MAX
from schedulers.marathon.steps import version_of
from synod.api.aws.errors import ApiError
from synod.api.core.unenforced import is_accepted, remedy
from synod.api.marathon import ids
from synod.api.marathon.catalog import AppView, Catalog, spec_of
from synod.api.marathon.change import Change
from synod.api.marathon.errors import conflict, not_found, unprocessable
from synod.api.marathon.fields import Fields
from synod.api.marathon.spec import READ_ONLY, app_id, dependencies_of, instances_of, merged, read_app

DESCRIBED_MAX = 500
"""Apps and groups in one request, changed or not."""


def stored_version(catalog: Catalog, app: AppView, text: str) -> AppVersion:
    wanted = ids.version_ms(text)
    for version in app.versions:
        if version.version == wanted:
            catalog.require_readable([version])
            return version
    raise not_found(f"Version of app '{app.id}'", text)


def put_app(
    catalog: Catalog, change: Change, body: Fields, id: str, *, merges: bool, base: str = "/"
) -> None:
    """Add an app to a change. With nothing but a version, the body rolls it back to that."""
    if "id" in body.given and app_id(body, base) != id:
        body.fail("id", f"it differs from {id} in the URL")
    if id in change.apps:
        body.fail("id", f"{id} appears twice")
    if len(change.apps) >= DESCRIBED_MAX:
        body.fail("id", f"a request describes at most {DESCRIBED_MAX} apps")
    app, change.paths[id] = catalog.find(id), body.path
    if body.given.keys() - {"id"} == {"version"}:
        change.apps[id] = spec_of(stored_version(catalog, catalog.get(id), body.text("version")))
        return
    given = merged(app.spec, body) if app and merges else body.given
    given = {name: value for name, value in given.items() if name not in READ_ONLY} | {"id": id}
    if app and change.is_additive:
        given.setdefault("instances", app.spec["instances"])
    if app and given | {"instances": 0} == app.spec | {"instances": 0}:
        change.apps[id] = {**app.spec, "instances": instances_of(Fields(given, body.path))}
        return  # not read again: another API may have deployed what no app can describe
    ignores_tuning = is_accepted(catalog.state, Protection.MARATHON_SCHEDULING)
    spec = change.apps[id] = read_app(given, base, body.path, change.warn if ignores_tuning else None)
    for index, constraint in enumerate(spec["constraints"]):
        is_stored = app is not None and constraint in app.spec["constraints"]
        if constraint[1] == "GROUP_BY" and any(constraint[2:]) and not (ignores_tuning or is_stored):
            why = "not supported with a number: tasks are spread over the values that there are"
            body.fail(f"constraints({index})", f"{why}. {remedy(Protection.MARATHON_SCHEDULING)}")
    with suppress(ApiError):
        if app and spec | {"instances": 0} == read_app(app.spec) | {"instances": 0}:
            change.apps[id] = {**app.spec, "instances": spec["instances"]}


def put_group(catalog: Catalog, change: Change, body: Fields, id: str) -> None:
    """Add a group to a change. Its lists of apps and of groups, where given, replace those that it has."""
    body.ignore(("id", "version"))
    body.refuse({"pods": "use apps", "enforceRole": "a tenant's apps are always charged to its team"})
    if id in change.groups:
        body.fail("id", f"{id} appears twice")
    if len(change.groups) >= DESCRIBED_MAX:
        body.fail("id", f"a request describes at most {DESCRIBED_MAX} groups")
    if id != ids.ROOT:
        catalog.who.require([catalog.on_group("DescribeServices", id)], catalog.arns.account)
    known, change.paths[id] = catalog.groups.get(id), body.path
    dependencies = tuple(dependencies_of(body, id))  # unlike an app's, they are relative to itself
    if id != ids.ROOT:
        for own in (it for it in dependencies if ids.is_within(it, id)):
            body.fail("dependencies", f"{own} is inside the group itself; name its neighbour as ../NAME")
        change.groups[id] = known.dependencies if known and "dependencies" not in body.given else dependencies
    elif dependencies:
        body.fail("dependencies", "the root group contains everything, so it can have none")
    for item in body.items("apps"):
        app = Fields(*item)
        put_app(catalog, change, app, app_id(app, id), merges=False, base=id)
    for item in body.items("groups"):
        group = Fields(*item)
        put_group(catalog, change, group, app_id(group, id))
    body.done()
    if not change.is_additive:
        _prune(catalog, change, id, apps="apps" in body.given, groups="groups" in body.given)


def _prune(catalog: Catalog, change: Change, id: str, *, apps: bool, groups: bool) -> None:
    """Delete the members of a group that a change does not name."""
    named = [
        *filter(change.apps.get, change.apps),
        *(it for it, ds in change.groups.items() if ds is not None),
    ]
    kept = {*named, *(group for each in named for group in ids.ancestors(each))}
    for member in [app.id for app in catalog.visible(id) if ids.parent(app.id) == id] if apps else ():
        if member not in kept:
            change.apps[member] = None
    for member in subgroups(catalog, id) if groups else ():
        if member not in kept:
            delete_group(catalog, change, member)


def subgroups(catalog: Catalog, id: str) -> list[str]:
    return sorted(it for it in catalog.visible_groups if it != id and ids.parent(it) == id)


def require_group(catalog: Catalog, id: str) -> None:
    if id not in catalog.visible_groups:
        raise not_found("Group", id)


def delete_group(catalog: Catalog, change: Change, id: str) -> None:
    change.apps |= dict.fromkeys(app.id for app in catalog.visible(id))
    change.groups |= dict.fromkeys(it for it in sorted(catalog.visible_groups) if ids.is_within(it, id))


def scale_group(catalog: Catalog, change: Change, body: Fields, id: str) -> None:
    factor = body.number("scaleBy", 1, COUNT_MAX)
    body.ignore(("id",))
    body.done()
    for app in catalog.visible(id):
        instances = math.ceil(round(app.spec["instances"] * factor, 6))
        if instances > COUNT_MAX:
            body.fail("scaleBy", f"{app.id} would have more than {COUNT_MAX} instances")
        change.apps[app.id] = {**app.spec, "instances": instances}


def group_versions(apps: Iterable[AppView]) -> list[int]:
    """A group's versions are those of the apps that it has now; the newest first."""
    return sorted({version.version for app in apps for version in app.versions}, reverse=True)


def apps_at(catalog: Catalog, id: str, text: str) -> dict[str, AppVersion | None]:
    """Return the version that each app of a group had at one of its versions; None if it is younger."""
    apps, wanted = list(catalog.visible(id)), ids.version_ms(text)
    if wanted is None or wanted not in group_versions(apps):
        raise not_found(f"Version of group '{id}'", text)
    found = {app.id: next((it for it in app.versions if it.version <= wanted), None) for app in apps}
    for app in apps:
        if found[app.id] is None and app.first_version <= wanted:
            raise conflict(f"The version that {app.id} had at {text} is no longer kept.")
    catalog.require_readable(filter(None, found.values()))
    return found


def roll_back(catalog: Catalog, change: Change, name: str) -> None:
    """Make a change undo a deployment."""
    deployment = catalog.deployments[name]
    change.force, change.cancels = True, name
    change.groups = dict.fromkeys(deployment.new_groups)
    change.groups |= {group.id: group.dependencies for group in deployment.previous_groups}
    for action in deployment.actions:
        before = version_of(catalog.state, catalog.cluster, action.service, action.previous_version)
        if action.previous_version and before is None:
            raise unprocessable("", f"the previous version of {action.app} is no longer kept")
        catalog.require_readable([before] if before else [])
        change.apps[action.app] = {**before.spec, "instances": action.previous_instances} if before else None
