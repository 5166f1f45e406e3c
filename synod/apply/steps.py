"""Plans the change for one task definition or service that a file describes.

A task definition is registered anew where the latest revision differs from it in anything. Of a service only
what the file says is changed: the number of tasks stays what somebody scaled it to, unless the file has one.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from cluster.records import TaskDefinition
from cluster.records.shares import TEAM_TAG
from journal.util.lazy import dataclass
from synod.api.aws import model
from synod.api.ecs.definitions import cpu_units, memory_mib
from synod.apply.difference import Change, changes

REGISTER, CREATE, UPDATE, KEEP, REMOVE = "register", "create", "update", "keep", "remove"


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
class Service:
    """A service that a file describes."""

    params: Mapping[str, Any]
    """Of CreateService, its cluster aside."""
    cluster: str
    source: str

    @property
    def name(self) -> str:
        return str(self.params["serviceName"])


def name_of(arn: str) -> str:
    """Return what an ARN names, be it one of this cluster's account or of that where it was copied."""
    return arn.rpartition("/")[2]


def settled(params: Mapping[str, Any]) -> dict[str, Any]:
    """Return a task definition with all defaults in their places, so that two can be compared.

    Raises ``RecordInvalid`` or ``ApiError`` where it is none.
    """
    fields = {name: value for name, value in params.items() if name != "tags"}
    if fields.get("cpu"):
        fields["cpu"] = cpu_units(fields["cpu"])
    if fields.get("memory"):
        fields["memory"] = memory_mib(fields["memory"])
    record = TaskDefinition.from_map({**fields, "revision": 1}).to_map()
    same_port = record.get("networkMode") in ("host", "awsvpc")
    for container in record["containerDefinitions"]:
        for mapping in container.get("portMappings", []):
            if same_port and mapping.get("hostPort") == mapping.get("containerPort"):
                mapping["hostPort"] = 0
    for volume in record.get("volumes", []):
        if volume.get("efsVolumeConfiguration"):
            volume["efsVolumeConfiguration"].setdefault("rootDirectory", "/")
    return {name: value for name, value in record.items() if name in fields}


def revision_of(answer: Mapping[str, Any] | None) -> str:
    assert answer is not None
    return name_of(answer["taskDefinition"]["taskDefinitionArn"])


def definition_step(wanted: Mapping[str, Any], source: str, there: Mapping[str, Any] | None) -> Step:
    """Compare parameters of RegisterTaskDefinition with an answer of DescribeTaskDefinition."""
    after = {**settled(wanted), "tags": _tags(wanted.get("tags"))}
    before: dict[str, Any] = {}
    if there is not None:
        taken = model.load("ecs").operations["RegisterTaskDefinition"].input.members
        known = {name: value for name, value in there["taskDefinition"].items() if name in taken}
        before = {**settled(known), "tags": _tags(there.get("tags"))}
        if "tags" not in wanted:
            after["tags"] = before["tags"]
    found = tuple(changes(before, after))
    if not found:
        return Step("task definition", revision_of(there), KEEP, source)
    params = dict(wanted)
    if after["tags"]:
        params["tags"] = [{"key": key, "value": value} for key, value in after["tags"].items()]
    call = ("RegisterTaskDefinition", params)
    return Step("task definition", wanted["family"], REGISTER, source, found, (call,), there is None)


def _tags(tags: Any) -> dict[str, str]:
    """Return tags by their keys, without those that only AWS may set."""
    found = {tag["key"]: tag.get("value", "") for tag in tags or [] if not tag["key"].startswith("aws:")}
    return dict(sorted(found.items()))


def service_step(
    service: Service, there: Mapping[str, Any] | None, definition: str | None, team: str
) -> Step:
    """Compare a service with what DescribeServices says of it. Raises ``PlanInvalid``."""
    what = ": ".join(filter(None, (service.source, f"service {service.name}")))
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
    elif name == "serviceConnectConfiguration" and not wanted.get("enabled"):
        wanted = wanted if now else None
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
