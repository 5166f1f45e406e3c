"""Compose projects: the operations of ``synod apply`` and ``synod project``."""

import json
from functools import partial

import trio

from cluster import offers
from cluster.containers.runtimes import needs_container, no_docker
from cluster.deployments.projects import (
    earlier_failures,
    failed_only_earlier,
    failure_of,
    is_active,
    is_up,
    one_shots,
    projects_of,
    service_name,
    services_of,
)
from cluster.keys import Kind, check_name
from cluster.network.targets import group_of_arn
from cluster.offers.common import delete_if
from cluster.ops import ProjectNotFound, near
from cluster.records import ServiceStatus
from cluster.records.projects import Project
from cluster.state import ClusterState, ServiceView
from cluster.status.health import running_count, service_health
from journal.offers import Offer
from schedulers.service.placing import desired_count
from synod.api.auth.policy.needs import Need
from synod.apply.adoption import earlier_services, runs_as_processes
from synod.apply.difference import without_secrets
from synod.apply.draft import Plan, Wishes
from synod.apply.history import find_release, numbered, spec_of, state_of_present
from synod.apply.project import MEMBERS_MAX, check_spec, plan_project
from synod.apply.rehearsal import Rehearsal
from synod.apply.routes import AvoidableGap
from synod.apply.secrets import ProjectSecrets
from synod.apply.steps import REMOVE, PlanInvalid
from synod.commands import https_routes
from synod.commands.deploy import require_secret
from synod.commands.removal import close_routes, exposed_groups
from synod.commands.services import permitted_service, progress_lines
from synod.commands.session import Json, Misused, Rejected, Session, validating
from synod.commands.trials import run_trials
from synod.commands.waiting import wait_showing
from synod.compose.project import FEATURES, ProjectSpec
lazy from synod.commands.advice import command_log
lazy from synod.compose.files import project_of, start_first
lazy from synod.compose.load import File, Source, load

UNCHANGED = "Nothing was changed."
PASTED_BYTES_MAX, PASTED_VALUES_MAX = 64 * 1024, 3000
"""With YAML's aliases, few bytes stand for many values."""
_off_loop = partial(trio.to_thread.run_sync, limiter=trio.CapacityLimiter(1))
"""Pasted files take turns in one thread, so that other requests keep their share of the processor."""
UP, STARTING, FAILED = "up", "starting", "failed"


async def apply_project(
    session: Session,
    *,
    cluster: str,
    spec: str,
    team: str = "",
    dry_run: bool = False,
    pull: bool = False,
    take_over: bool = False,
    features: tuple[str, ...] = (),
) -> Json:
    """Apply ``spec``, the JSON of a ``ProjectSpec``. Returns the ``steps`` and ``notes``.

    ``features``: those of the spec. An API that lacks one refuses the call.
    """
    if unknown := set(features) - FEATURES:
        raise Misused(f"this API does not know the feature {min(unknown)[:60]}: upgrade it")
    with validating():
        try:
            given = json.loads(spec)
        except RecursionError:
            raise Misused("the JSON is nested too deeply") from None
        if not isinstance(given, dict):
            raise Misused("spec: expected a JSON object")
        wanted = ProjectSpec.from_map(given)
    return await _apply(session, cluster, wanted, Wishes(team, pull, take_over), dry_run)


async def apply_compose(
    session: Session, *, cluster: str, text: str, name: str = "", team: str = "", dry_run: bool = False
) -> Json:
    """Apply a pasted Compose file, without variables or other files. Returns as ``apply_project``."""
    await session.permissions.require_own_work("ecs:ListServices", cluster)
    files = [File("the file", text.encode(errors="replace"))]
    if len(files[0].data) > PASTED_BYTES_MAX:
        raise Misused(f"the file has more than {PASTED_BYTES_MAX >> 10} KiB", "Use `synod apply`.")
    with validating():
        source = Source(name=name, values_max=PASTED_VALUES_MAX)
        loaded = await _off_loop(lambda: load(files, source))
        state, model = (await session.feed()).state, loaded.model
        stays = runs_as_processes(state, cluster, model["name"], model["services"], start_first(model))
        made = await _off_loop(lambda: project_of(files, loaded, processes=stays))
    result = await _apply(session, cluster, made.spec, Wishes(team), dry_run)
    said = ["the project runs as processes, and stays so until `synod apply --containers`"] if stays else []
    return result | {"notes": [*made.notes, *said, *result["notes"]]}


async def roll_back_project(
    session: Session, *, cluster: str, name: str, to: int | None = None, dry_run: bool = False
) -> Json:
    """Apply a project's previous release, or the one numbered ``to``, with its images and files.

    Returns as ``apply_project``, with the number of that ``release``.
    """
    state = (await session.feed()).state
    record = projects_of(state, cluster).get(name)
    if not dry_run and not (record and record.record.earlier):
        await session.permissions.require("ecs:UpdateService", f"service/{cluster}/{name}-*", cluster)
    await list_projects(session, cluster=cluster, name=name)
    project = numbered(state, cluster, _find(session, state, cluster, name))
    try:
        release = find_release(project, to)
        spec, releases = spec_of(state, name, release)
    except PlanInvalid as error:
        choice = f"`synod project show {name}` lists the releases for --to."
        raise Rejected(
            str(error), choice if project.releases else "Apply the earlier file instead."
        ) from None
    result = await _apply(session, cluster, spec, Wishes(releases=releases, back_to=release.number), dry_run)
    return result | {"release": release.number}


async def describe_project_runtime(
    session: Session, *, cluster: str, name: str, names: tuple[str, ...], start_first: tuple[str, ...] = ()
) -> Json:
    """Say whether a project runs as ``processes``. ``names``: the services of its file."""
    if not 0 < len(names) <= MEMBERS_MAX:
        raise Misused(f"a project has 1 to {MEMBERS_MAX} services, not {len(names)}")
    for each in names:
        resource = f"service/{cluster}/{service_name(name, each)}"
        await session.permissions.require("ecs:DescribeServices", resource, cluster)
    state = (await session.feed()).state
    return {"processes": runs_as_processes(state, cluster, name, names, start_first)}


async def _apply(session: Session, cluster: str, spec: ProjectSpec, wishes: Wishes, dry_run: bool) -> Json:
    with validating():
        check_name(cluster, "cluster")
        check_spec(spec)
    await session.feed()
    call, wishes = (
        await session.context(),
        wishes._replace(is_administrator=session.permissions.allows(Need("*"))),
    )

    async def decide(state: ClusterState, is_tried: bool = False) -> tuple[Offer | None, Plan]:
        rehearsal = Rehearsal(call, cluster, session.permissions.require_all, dry_run=dry_run)
        _refuse_renaming(session, rehearsal.state, cluster, spec)
        try:
            with validating(hint=UNCHANGED):
                plan = await plan_project(rehearsal, spec, wishes)
        except AvoidableGap as gap:
            way_out = (
                "Move only the label first, and apply the rest once `synod lb list` shows the new route."
            )
            raise Rejected(str(gap), f"{UNCHANGED} {way_out}") from None
        plan.notes += rehearsal.warnings
        for name in {
            it.content
            for one in plan.definitions
            for c in one.container_definitions
            for it in c.options.secret_files
        } - plan.own_secrets:
            await require_secret(session, name, "the release" if wishes.releases else "external: true")
        if any(map(needs_container, plan.definitions)) and (why := no_docker(rehearsal.state, cluster)):
            if plan.offer is not None and not dry_run:
                way_out = "To run the file's commands as processes instead: `synod apply --processes`."
                raise Rejected(why, f"{UNCHANGED} {way_out}")
            plan.notes.append(why)
        return None if dry_run or (plan.trials and not is_tried) else plan.offer, plan

    await https_routes.check(session, cluster, spec, wishes.team)
    if not dry_run:  # the file may drop the port that such a group names
        await https_routes.delete_left_groups(session, cluster, spec.name)
    plan = await call.change(decide)
    if plan.trials and not dry_run:
        if failure := await run_trials(session, plan.trials):
            raise Rejected(failure, UNCHANGED)
        plan = await call.change(partial(decide, is_tried=True))
    removed = {step.name for step in plan.steps if step.action == REMOVE}
    for view in () if dry_run else services_of(call.state, cluster, spec.name):
        if view.name in removed and _has_other_groups(call.state, view):
            plan.notes.append(f"service {view.name} was exposed: its routes now lead nowhere")
    plan.steps += await https_routes.apply(session, cluster, spec, dry_run=dry_run)
    if plan.offer is not None and not dry_run:
        await session.warn_no_scheduler()
    if not dry_run:  # also of those that an interrupted command has removed
        for view in services_of((await session.feed()).state, cluster, spec.name):
            if not is_active(view):
                await close_routes(
                    session, view, hosts_too=not call.api.teams.names(), is_quiet=view.name not in removed
                )
    steps = [
        {"kind": it.kind, "name": it.name, "action": it.action, "is_new": it.is_new}
        | {"changes": [without_secrets(change)._asdict() for change in it.changes]}
        for it in plan.steps
    ]
    return {"cluster": cluster, "project": spec.name, "dry_run": dry_run, "steps": steps, "notes": plan.notes}


def _has_other_groups(state: ClusterState, view: ServiceView) -> bool:
    """Say whether a service has groups that neither go with it nor have passed to another."""
    heirs = (it for it in services_of(state, view.cluster, view.service.project) if is_active(it))
    passed = {entry.target_group_arn for it in heirs for entry in it.service.load_balancers}
    left = {
        group_of_arn(it.target_group_arn)
        for it in view.service.load_balancers
        if it.target_group_arn not in passed
    }
    return bool(left.difference(exposed_groups(state, view)))


def _refuse_renaming(session: Session, state: ClusterState, cluster: str, spec: ProjectSpec) -> None:
    """Raise ``Rejected`` where a new project would start, with empty volumes, beside its former self."""
    if not spec.former_names or spec.name in projects_of(state, cluster):
        return
    sees = session.permissions.visible("services", cluster)
    names = [view.name for view in state.services(cluster)]
    prefixes = {name[:at] for name in names for at, letter in enumerate(name) if letter == "-"}
    for former in sorted(prefixes.intersection(spec.former_names)):
        for view in (*earlier_services(state, cluster, former), *services_of(state, cluster, former)):
            if is_active(view) and sees(view.name):
                raise Rejected(
                    f"project {spec.name} would start with empty volumes beside service {view.name}:"
                    f" release 0.2.0 named this project {former}",
                    f"{UNCHANGED} To keep its data, apply its file with `-p {former}`."
                    f" To start a new project, give `-p {spec.name}`.",
                )


async def list_projects(session: Session, *, cluster: str, name: str = "") -> Json:
    """Return the projects whose services the caller may see; with ``name``, that one and its ``releases``."""
    await session.permissions.require_own_work("ecs:ListServices", cluster)
    state = await session.require_cluster(cluster)
    found = [_find(session, state, cluster, name)] if name else _visible(session, state, cluster)
    rows = [_row(state, cluster, project) for project in found]
    if name:
        rows[0]["releases"] = _releases(state, cluster, found[0])
        rows[0]["outgoing"] = _former_members(state, cluster, found[0])
    return {"cluster": cluster, "revision": state.revision, "projects": rows}


async def wait_project(session: Session, *, cluster: str, name: str) -> Json:
    """Return a ``project`` once it is up, or as soon as it has a ``failure``.

    If that is of the command before a release, ``log`` has its last lines.
    """
    await list_projects(session, cluster=cluster, name=name)
    await session.send({"resume": ("WaitProject", {"cluster": cluster, "name": name})})
    row: Json = {}
    earlier = earlier_failures(services_of((await session.feed()).state, cluster, name))

    def is_settled(state: ClusterState) -> bool:
        row.update(_row(state, cluster, _find(session, state, cluster, name), earlier))
        for view in _outgoing(state, cluster, name) if row["state"] == STARTING else ():
            why, heir = https_routes.stalled_move(session, state, view)
            row.update({"state": FAILED, "failure": why, "failed_service": heir} if why else {})
        return bool(row["state"] != STARTING)

    def lines(state: ClusterState) -> list[str]:
        moving = (
            f"{view.name}: serves until {min(view.service.outgoing)} has moved"
            for view in _outgoing(state, cluster, name)
        )
        return [*progress_lines(state, cluster, (each["service"] for each in row["members"])), *moving]

    state = await wait_showing(session, is_settled, lines)
    result = {"cluster": cluster, "project": row, "failure": row["failure"]}
    if (
        row["failed_service"]
        and (view := state.service(cluster, row["failed_service"]))
        and (log := await command_log(session, state, view)) is not None
    ):
        result["log"] = log
    return result


async def delete_project(session: Session, *, cluster: str, name: str, wait: bool = False) -> Json:
    """Delete a project's routes, then its services, secrets and record. Volumes and definitions stay."""
    if name not in projects_of((await session.feed()).state, cluster):
        await session.permissions.require("ecs:DeleteService", f"service/{cluster}/{name}-*", cluster)
    await list_projects(session, cluster=cluster, name=name)
    members = list(filter(is_active, services_of((await session.feed()).state, cluster, name)))
    call = await session.context()
    if any(view.service.load_balancers for view in members):
        # On the way back, Docker Compose needs the ports that a route for a host would keep.
        goes_back = _goes_back(call.state, cluster, name)
        for view in [await permitted_service(session, cluster, it.name, "DeleteService") for it in members]:
            await close_routes(session, view, hosts_too=goes_back and not call.api.teams.names())

    async def decide(_state: ClusterState) -> tuple[Offer, list[str]]:
        rehearsal = Rehearsal(call, cluster, session.permissions.require_all)
        state = rehearsal.state
        project = _find(session, state, cluster, name)
        revision = projects_of(state, cluster)[name].revision
        views = {view.name: view for view in services_of(state, cluster, name) if is_active(view)}
        for view in views.values():
            await rehearsal.delete(view)
        for member in () if views else project.members:  # the record alone is left
            await rehearsal.allowed("DeleteService", {"cluster": cluster, "service": member.service})
        await ProjectSecrets(rehearsal, name).erase_all()
        gone = delete_if(Kind.PROJECT.key(cluster, name), revision, f"delete project {name}")
        return offers.together(gone, *rehearsal.offers), sorted(views)

    def has_stopped(state: ClusterState) -> bool:
        views = services_of(state, cluster, name)
        return all(view.service.status is not ServiceStatus.DRAINING for view in views)

    removed = await call.change(decide)
    await session.warn_no_scheduler()
    if wait:
        await wait_showing(session, has_stopped, lambda it: progress_lines(it, cluster, removed))
    return {"cluster": cluster, "project": name, "services": removed}


def _goes_back(state: ClusterState, cluster: str, name: str) -> bool:
    """Say whether a project was taken over, and Docker Compose still has its containers."""
    project = projects_of(state, cluster).get(name)
    containers = (
        container for at in state.inventories(cluster).values() for container in at.record.of_compose
    )
    return bool(project and project.record.is_taken_over) and any(it.project == name for it in containers)


def _visible(session: Session, state: ClusterState, cluster: str, name: str = "") -> list[Project]:
    sees = session.permissions.visible("services", cluster)
    found = (at.record for each, at in projects_of(state, cluster).items() if name in ("", each))

    def is_visible(project: Project) -> bool:
        names = [view.name for view in services_of(state, cluster, project.name) if is_active(view)]
        return all(map(sees, names or (each.service for each in project.members)))

    return list(filter(is_visible, found))


def _find(session: Session, state: ClusterState, cluster: str, name: str) -> Project:
    for project in _visible(session, state, cluster, name) if name else ():
        return project
    known = [each.name for each in _visible(session, state, cluster)]
    raise ProjectNotFound(f"cluster {cluster} has no project {name[:100]}{near(name, known)}")


def _releases(state: ClusterState, cluster: str, project: Project) -> list[Json]:
    """Return the releases, the newest first, each with the task definitions of its services."""
    project = numbered(state, cluster, project)
    assert project.present is not None
    present, views = project.present, {view.name: view for view in services_of(state, cluster, project.name)}
    definitions = {
        release.number: {it.name: it.release.task_definition for it in release.members if it.release}
        for release in project.releases
    }
    definitions[present.number] = {
        it.name: views[it.service].service.task_definition for it in project.members if it.service in views
    }
    applied = {release.number: release.applied_at or None for release in (*project.releases, present)}
    members = (views[member.service] for member in project.members if member.service in views)
    states = {present.previous: "previous", present.number: state_of_present(members, project)}
    return [
        {
            "release": number,
            "state": states.get(number, ""),
            "applied_at": applied[number],
            "definitions": names,
        }
        for number, names in sorted(definitions.items(), reverse=True)
    ]


def _outgoing(state: ClusterState, cluster: str, name: str) -> list[ServiceView]:
    return [view for view in services_of(state, cluster, name) if is_active(view) and view.service.outgoing]


def _former_members(state: ClusterState, cluster: str, project: Project) -> list[Json]:
    """Return the services that have left the file, and run on until their routes have moved."""
    members = {member.service for member in project.members}
    return [
        {"name": view.name.removeprefix(f"{project.name}-"), "service": view.name}
        | _member(state, view, set(), None)
        | {"health_reason": f"runs on until {min(view.service.outgoing)} has moved"}
        for view in _outgoing(state, cluster, project.name)
        if view.name not in members
    ]


def _row(state: ClusterState, cluster: str, project: Project, earlier: dict[str, int] | None = None) -> Json:
    views = {view.name: view for view in services_of(state, cluster, project.name)}
    once = one_shots(list(views.values()))
    members = [
        {"name": each.name, "service": each.service, **_member(state, views.get(each.service), once, earlier)}
        for each in project.members
    ]
    failed = [each for each in members if each["failure"]]
    own = next((each for each in failed if each["health"] != "waiting"), next(iter(failed), None))
    is_ready = all(each["is_up"] for each in members) and not _outgoing(state, cluster, project.name)
    return {
        "project": project.name,
        "state": FAILED if own else UP if is_ready else STARTING,
        "failure": f"{own['name']}: {own['failure']}" if own else "",
        "failed_service": own["service"] if own else "",
        "team": project.team,
        "members": members,
        "created_at": project.created_at,
        "updated_at": project.updated_at,
    }


def _member(
    state: ClusterState, view: ServiceView | None, once: set[str], earlier: dict[str, int] | None
) -> Json:
    if view is None:
        gone = {"health": "deleted", "health_reason": "", "failure": "it was deleted"}
        return {"definition": "", "desired": 0, "running": 0, "is_up": False, **gone}
    desired = desired_count(state, view)
    health = service_health(state, view, desired)
    is_excused = failed_only_earlier(state, view, desired, earlier or {})
    return {
        "definition": view.service.task_definition,
        "desired": desired,
        "running": running_count(state, view),
        "is_up": is_up(health, is_one_shot=view.name in once and desired > 0, is_excused=is_excused),
        "health": str(health.state),
        "health_reason": health.reason,
        "failure": failure_of(state, view, health, is_excused=is_excused),
    }
