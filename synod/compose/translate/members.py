"""Assembles a project's members from its Compose services, and orders them. PURE."""

import re
from collections.abc import Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any

from cluster.codec import RecordInvalid
from cluster.containers.runtimes import CONTAINER, PROCESS, RUNTIME_LABEL
from cluster.deployments.projects import service_name
from cluster.records import TaskDefinition
from cluster.records.container_options import OPTIONS_LABEL
from cluster.records.services import Condition, Dependency
from journal.util.lazy import dataclass
from journal.util.text import printable
from synod.compose.project import GRACE, GRACE_S, Member, ProjectSpec
from synod.compose.translate import container, network, placement, resources, volumes
from synod.compose.translate.draft import Draft, Drafts, container_name
from synod.compose.translate.grants import Grants, ReadSecret, no_files
from synod.compose.translate.lifecycle import Need, needs_of, restart_of, service_of
from synod.compose.translate.reliance import refuse_needed_names
from synod.compose.translate.section import Section, listed
from synod.files.shape import Unfit

SERVICES_MAX = 100
_IN_TASK = {Condition.STARTED: "START", Condition.HEALTHY: "HEALTHY", Condition.SUCCEEDED: "SUCCESS"}


@dataclass(frozen=True, slots=True)
class Translated:
    spec: ProjectSpec
    notes: tuple[str, ...]
    """What does not hold as in Compose, each with its place and its effect."""


def translate(
    model: Mapping[str, Any], processes: bool = False, read_secret: ReadSecret = no_files
) -> Translated:
    """Return what the cluster is to run for a model, as `docker compose config` prints it. Raises ``Unfit``.

    ``processes``: the commands run without their images, and in no network.
    """
    notes: list[str] = []
    top = Section(dict(model), "", "", notes)
    if not (project := top.text("name")):
        raise top.refuse("name", "missing")
    drafts = _drafts(top, project, processes)
    for draft in drafts.values():
        for describe in (container.describe, resources.describe, network.describe, placement.describe):
            describe(draft)
    network.name_all(drafts, top, project)
    network.note_shared_ports(drafts)
    grants = Grants(top, read_secret)
    volumes.Volumes(drafts, top, project, grants).mount_all()
    needs = {name: list(needs_of(draft, drafts)) for name, draft in drafts.items()}
    hosts = {name: network.host_of(draft, drafts).name for name, draft in drafts.items()}
    members = [
        _member(project, [draft, *(drafts[it] for it in drafts if hosts[it] == name != it)], needs, hosts)
        for name, draft in drafts.items()
        if hosts[name] == name
    ]
    top.account()
    refuse_needed_names(drafts)
    silent = [
        name for name, it in drafts.items() if it.container.get("memoryReservation") == resources.MEMORY_MIB
    ]
    if silent:
        notes.append(f"{resources.MEMORY_MIB} MiB of memory are reserved for {listed(silent)}")
    if processes and len(drafts) > 1:
        notes.append("the services run as processes, so they do not find each other by name")
    spec = ProjectSpec(name=project, members=_ordered(members), secrets=grants.secrets)
    return Translated(spec, tuple(map(printable, notes)))


def _drafts(top: Section, project: str, processes: bool) -> Drafts:
    services, taken = top.named("services"), dict[str, str]()
    if not 0 < len(services) <= SERVICES_MAX:
        raise top.refuse("services", f"expected 1 to {SERVICES_MAX} services to run, got {len(services)}")
    for name, given in services.items():
        if not re.fullmatch(r"[A-Za-z0-9._-]{1,200}", name):
            raise given.refuse("", "a service's name has only letters, digits, dots, hyphens and underscores")
        if (other := taken.setdefault(full := service_name(project, name), name)) != name:
            raise given.refuse("", f"it and {other} would both be the service {full}")
    return Drafts({name: Draft(name, given, processes) for name, given in sorted(services.items())})


def _member(
    project: str, group: list[Draft], needs: Mapping[str, list[Need]], hosts: Mapping[str, str]
) -> Member:
    """``group``: a service, and those that have its network."""
    main, *guests = group
    name = service_name(project, main.name)
    service = service_of(main, name)
    for guest in guests:
        _join(guest, main, needs)
    if any(map(container.is_checked, group)) and not main.deploy.part("update_config").text("failure_action"):
        service[GRACE] = GRACE_S
    after: dict[tuple[str, Condition], bool] = {}
    restarts_with = set()
    for draft in group:
        within = {} if draft is main else {main.container_name: "START"}
        for need in needs[draft.name]:
            if hosts[need.other] == main.name and guests:
                within[container_name(need.other)] = _IN_TASK[need.condition]
                continue
            if need.condition is Condition.SUCCEEDED and hosts[need.other] != need.other:
                raise need.given.refuse("", f"it runs in the task of {hosts[need.other]}, which goes on")
            key = (service_name(project, hosts[need.other]), need.condition)
            after[key] = need.required or after.get(key, False)
            if need.restarts:
                restarts_with.add(key[0])
        draft.set(dependsOn=[{"containerName": other, "condition": how} for other, how in within.items()])
    definition = {"family": name, "containerDefinitions": [*map(_container, group)], **main.of_task}
    if main.volumes:
        definition["volumes"] = list(main.volumes.values())
    if constraints := sorted({expression for draft in group for expression in draft.constraints}):
        definition["placementConstraints"] = [
            {"type": "memberOf", "expression": each} for each in constraints
        ]
    try:
        TaskDefinition.from_map({**definition, "revision": 1})
    except RecordInvalid as error:
        raise main.given.refuse("", printable(str(error))) from None
    return Member(
        name=main.name,
        definition=definition,
        service=service,
        starts_after=tuple(
            Dependency(service=other, condition=condition, required=required)
            for (other, condition), required in sorted(after.items())
        ),
        restart=restart_of(main),
        before=main.before,
        https=" ".join(draft.https for draft in group if draft.https) or None,
        restarts_with=tuple(sorted(restarts_with)),
        pulls=any(map(container.pulls_always, group)) or None,
    )


def _join(guest: Draft, main: Draft, needs: Mapping[str, list[Need]]) -> None:
    """Make a service a container of the task whose network it has."""
    given = guest.given
    if guest.before:
        raise given.refuse(
            "labels", f"it runs in the task of {main.name}: only that has {container.BEFORE_RELEASE}"
        )
    if guest.replicas not in (None, main.replicas or 1) or (guest.is_global and not main.is_global):
        raise given.refuse("network_mode", f"it runs in the task of {main.name}, and needs as many replicas")
    for key, value in guest.of_task.items():
        if main.of_task.get(key) != value:
            raise given.refuse("network_mode", f"it runs in the task of {main.name}, and needs its {key}")
    for key in ("pidMode", "ipcMode"):
        if key in main.of_task and key not in guest.of_task:
            raise given.refuse("network_mode", f"it runs in the task of {main.name}, and needs its {key}")
    for key in ("hostname", "dns", "dns_search", "dns_opt", "extra_hosts"):
        if given.get(key):
            raise given.refuse(key, f"set it in {main.name}, whose network it has")
    if placement.of_service(guest) not in ({}, placement.of_service(main)):
        raise guest.deploy.refuse("placement", f"set it in {main.name}, in whose task it runs")
    service_of(guest, "")  # checks its settings, for which those of ``main`` stand
    awaited = {it.condition for each in needs.values() for it in each if it.other == guest.name}
    is_essential = restart_of(guest) is None or Condition.HEALTHY in awaited
    guest.container["essential"] = is_essential
    end = "the task ends when it does" if is_essential else "it is not restarted alone"
    given.note("network_mode", f"it runs in the task of {main.name}, and is updated with it; {end}")
    guest.set_option(given, "network_mode", network_of=main.container_name)
    names = {name: volumes.add(main.volumes, volume) for name, volume in guest.volumes.items()}
    for point in guest.container.get("mountPoints", ()):
        point["sourceVolume"] = names[point["sourceVolume"]]


def _container(draft: Draft) -> dict[str, Any]:
    labels = dict(draft.container.get("dockerLabels", {}))
    if not draft.is_process:
        labels[RUNTIME_LABEL] = CONTAINER
    elif draft.container.get("command") or draft.container.get("entryPoint"):  # or only its image can run
        labels[RUNTIME_LABEL] = PROCESS
    if options := draft.options.label():
        labels[OPTIONS_LABEL] = options
    return {**draft.container, "dockerLabels": labels} if labels else draft.container


def _ordered(members: list[Member]) -> tuple[Member, ...]:
    by_service = {member.service["serviceName"]: member for member in members}
    graph = {name: [it.service for it in member.starts_after] for name, member in by_service.items()}
    try:
        return tuple(by_service[name] for name in TopologicalSorter(graph).static_order())
    except CycleError as error:
        cycle = " -> ".join(by_service[name].name for name in reversed(error.args[1]))
        raise Unfit(f"services: depends_on has a cycle: {cycle}") from None
