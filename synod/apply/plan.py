"""What is to be done so that what files describe is there.

A task definition is registered anew where the latest revision differs from it in anything. Of a service only
what the file says is changed: the number of tasks stays what somebody scaled it to, unless the file has one.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from api.aws import model
from cluster.records.pins import REPLACES
from cluster.records.shares import TEAM_TAG
from synod.apply.difference import Change, changes
from synod.apply.files import Definition, Described, Service, name_of, settled
from synod.apply.regroup import conflict, writers

REGISTER, CREATE, UPDATE, KEEP = "register", "create", "update", "keep"


class PlanInvalid(ValueError):
    """What a file describes cannot be, as things are; the message names the file and the service."""


@dataclass(frozen=True, slots=True)
class Step:
    """One thing that is described, and what has to be done for it."""

    kind: str
    name: str
    action: str
    source: str
    changes: tuple[Change, ...] = ()
    calls: tuple[tuple[str, Mapping[str, Any]], ...] = ()
    """Operations of the API and their parameters. A ``taskDefinition`` without a revision is the latest."""
    is_new: bool = False


@dataclass(frozen=True, slots=True)
class There:
    """What the API says is there; None for what is not."""

    definitions: Mapping[str, Mapping[str, Any] | None]
    """Answers of DescribeTaskDefinition, by family or family:revision."""
    services: Mapping[tuple[str, str], Mapping[str, Any] | None]
    """By cluster and name."""
    deployed: Mapping[tuple[str, str], Sequence[Mapping[str, Any]]] = field(default_factory=dict)
    """For those of ``services`` that may be of a Compose project: the definitions of their deployments."""


def needed(described: Described) -> list[str]:
    """Return the task definitions that a plan has to know, as DescribeTaskDefinition takes them."""
    named = filter(None, (service.params.get("taskDefinition") for service in described.services))
    return list(dict.fromkeys([*(one.family for one in described.definitions), *named]))


def plan(described: Described, there: There, team: str = "") -> list[Step]:
    """Return the steps, task definitions first. Raises ``PlanInvalid`` where one could not succeed.

    ``team``: who new services are charged to.
    """
    _check_regrouped(described, there)
    steps = [_definition(one, there.definitions[one.family]) for one in described.definitions]
    names = {
        one.family: one.family if step.calls else _revision(there.definitions[one.family])
        for one, step in zip(described.definitions, steps, strict=True)
    }
    copied = {f"{one.family}:{one.revision}": one.family for one in described.definitions if one.revision}
    for service in described.services:
        wanted = service.params.get("taskDefinition")
        if wanted is not None:
            family = copied.get(wanted, wanted)
            if family not in names and there.definitions[wanted] is None:
                raise PlanInvalid(
                    f"{service.source}: service {service.name}: there is no task definition {wanted}"
                )
            wanted = names[family] if family in names else _revision(there.definitions[wanted])
        steps.append(_service(service, there.services[service.cluster, service.name], wanted, team))
    return steps


def _check_regrouped(described: Described, there: There) -> None:
    """Raise ``PlanInvalid`` if a container would run in its old service and its new one, on the same data."""
    for service, wanted in writers(described):
        for (cluster, name), runs in there.deployed.items():
            old = there.services[cluster, name]
            if (
                cluster == service.cluster
                and old
                and (why := conflict(described, service, wanted, old, runs))
            ):
                raise PlanInvalid(f"{service.source}: service {service.name} {why}")


def lost_volumes(described: Described, there: There) -> Iterator[str]:
    """Yield a note for each anonymous volume that gets pinned while no task runs that has its data."""
    running = {
        name_of(service["taskDefinition"]).partition(":")[0]
        for service in there.services.values()
        if service is not None and service.get("runningCount")
    }
    for one in described.definitions:
        answer = there.definitions[one.family]
        if answer is None or one.family in running:
            continue
        own = {each["name"] for each in answer["taskDefinition"].get("volumes") or ()}
        for volume in one.params.get("volumes") or ():
            labels = (volume.get("dockerVolumeConfiguration") or {}).get("labels") or {}
            if labels.get(REPLACES) in own:
                yield (
                    f"no task of {one.family} runs: unless volume {volume['name']} exists, it starts with the"
                    " data of the last stopped task, or empty if that task is no longer kept"
                )


def _revision(answer: Mapping[str, Any] | None) -> str:
    assert answer is not None
    return name_of(answer["taskDefinition"]["taskDefinitionArn"])


def _definition(wanted: Definition, there: Mapping[str, Any] | None) -> Step:
    after = {**settled(wanted.params), "tags": _tags(wanted.params.get("tags"))}
    before: dict[str, Any] = {}
    if there is not None:
        taken = model.load("ecs").operations["RegisterTaskDefinition"].input.members
        known = {name: value for name, value in there["taskDefinition"].items() if name in taken}
        before = {**settled(known), "tags": _tags(there.get("tags"))}
        if "tags" not in wanted.params:
            after["tags"] = before["tags"]
    found = tuple(changes(before, after))
    if not found:
        return Step("task definition", _revision(there), KEEP, wanted.source)
    params = dict(wanted.params)
    if after["tags"]:
        params["tags"] = [{"key": key, "value": value} for key, value in after["tags"].items()]
    call = ("RegisterTaskDefinition", params)
    return Step("task definition", wanted.family, REGISTER, wanted.source, found, (call,), there is None)


def _tags(tags: Any) -> dict[str, str]:
    """Return tags by their keys, without those that only AWS may set."""
    found = {tag["key"]: tag.get("value", "") for tag in tags or [] if not tag["key"].startswith("aws:")}
    return dict(sorted(found.items()))


def _service(service: Service, there: Mapping[str, Any] | None, definition: str | None, team: str) -> Step:
    what = f"{service.source}: service {service.name}"
    wanted = dict(service.params)
    if definition is not None:
        wanted["taskDefinition"] = definition
    if there is not None and there["status"] == "DRAINING":
        raise PlanInvalid(f"{what}: a service of that name is being deleted; apply the file when it is gone")
    if there is None or there["status"] != "ACTIVE":
        if definition is None:
            raise PlanInvalid(f"{what}: it does not exist yet, and taskDefinition is missing")
        if wanted.get("schedulingStrategy") != "DAEMON":
            wanted.setdefault("desiredCount", 1)
        if team:
            tags = _tags(wanted.get("tags")) | {TEAM_TAG: team}
            wanted["tags"] = [{"key": key, "value": value} for key, value in tags.items()]
        found = tuple(changes({}, {name: value for name, value in wanted.items() if name != "serviceName"}))
        call = ("CreateService", {"cluster": service.cluster, **wanted})
        return Step("service", service.name, CREATE, service.source, found, (call,), is_new=True)
    now = _now(there)
    given_tags, charged = wanted.pop("tags", None), _tags(there.get("tags")).get(TEAM_TAG)
    if charged and (team or _tags(given_tags).get(TEAM_TAG, charged)) != charged:
        raise PlanInvalid(f"{what}: it is charged to team {charged}; to change that, delete it first")
    differing = {name: tuple(_differing(name, now.get(name), value)) for name, value in wanted.items()}
    differing = {name: each for name, each in differing.items() if each}
    taken = model.load("ecs").operations["UpdateService"].input.members
    for name, each in differing.items():
        if name not in taken or name == "schedulingStrategy":
            raise PlanInvalid(
                f"{what}: {each[0]}: that cannot be changed; delete the service first, or rename it"
            )
    calls: list[tuple[str, Mapping[str, Any]]] = []
    if differing:
        changed = {name: wanted[name] for name in differing}
        calls.append(("UpdateService", {"cluster": service.cluster, "service": service.name, **changed}))
    found = tuple(change for each in differing.values() for change in each)
    if given_tags is not None:
        before, after = _tags(there.get("tags")), _tags(given_tags) | ({TEAM_TAG: charged} if charged else {})
        found += tuple(changes(before, after, "tags"))
        calls += _tagging(there["serviceArn"], before, after)
    return Step("service", service.name, UPDATE if calls else KEEP, service.source, found, tuple(calls))


def _now(there: Mapping[str, Any]) -> dict[str, Any]:
    """Return a service as it is, under the names that CreateService has."""
    primary: Mapping[str, Any] = next(
        (each for each in there.get("deployments", []) if each["status"] == "PRIMARY"), {}
    )
    return {
        "serviceConnectConfiguration": primary.get("serviceConnectConfiguration"),
        **there,
        "taskDefinition": name_of(there["taskDefinition"]),
        "role": there.get("roleArn"),
    }


def _differing(name: str, now: Any, wanted: Any) -> Iterator[Change]:
    """Yield what would change of one parameter, given what ECS fills in."""
    if name == "deploymentConfiguration":
        now = {key: value for key, value in (now or {}).items() if key in wanted}
    elif name == "placementStrategy":
        wanted = [{**each, "field": "instanceId"} if each.get("field") == "host" else each for each in wanted]
    elif name == "networkConfiguration" and wanted.get("awsvpcConfiguration"):
        vpc = {"assignPublicIp": "DISABLED", **wanted["awsvpcConfiguration"]}
        wanted = {**wanted, "awsvpcConfiguration": vpc}
    elif name == "role" and now is not None and name_of(now) == name_of(wanted):
        return
    yield from changes(now, wanted, name)


def _tagging(
    arn: str, before: Mapping[str, str], after: Mapping[str, str]
) -> Iterator[tuple[str, Mapping[str, Any]]]:
    new = [{"key": key, "value": value} for key, value in after.items() if before.get(key) != value]
    if new:
        yield "TagResource", {"resourceArn": arn, "tags": new}
    if gone := [key for key in before if key not in after]:
        yield "UntagResource", {"resourceArn": arn, "tagKeys": gone}
