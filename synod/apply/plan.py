"""What is to be done so that the task definitions and services which files describe are there."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from api.apply.steps import PlanInvalid, Step, definition_step, name_of, revision_of, service_step
from cluster.records.pins import REPLACES
from synod.apply.files import Described
from synod.apply.regroup import conflict, writers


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
    steps = [
        definition_step(one.params, one.source, there.definitions[one.family])
        for one in described.definitions
    ]
    names = {
        one.family: one.family if step.calls else revision_of(there.definitions[one.family])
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
            wanted = names[family] if family in names else revision_of(there.definitions[wanted])
        steps.append(service_step(service, there.services[service.cluster, service.name], wanted, team))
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
