"""Plans the steps that create or update the task definitions and services that files describe."""

from collections.abc import Mapping
from typing import Any

from journal.util.lazy import dataclass
from synod.apply.files import Described
from synod.apply.steps import PlanInvalid, Step, definition_step, revision_of, service_step


@dataclass(frozen=True, slots=True)
class There:
    """What the API says is there; None for what is not."""

    definitions: Mapping[str, Mapping[str, Any] | None]
    """Answers of DescribeTaskDefinition, by family or family:revision."""
    services: Mapping[tuple[str, str], Mapping[str, Any] | None]
    """By cluster and name."""


def needed(described: Described) -> list[str]:
    """Return the task definitions that a plan has to know, as DescribeTaskDefinition takes them."""
    named = filter(None, (service.params.get("taskDefinition") for service in described.services))
    return list(dict.fromkeys([*(one.family for one in described.definitions), *named]))


def plan(described: Described, there: There, team: str = "") -> list[Step]:
    """Return the steps, task definitions first. Raises ``PlanInvalid`` where one could not succeed.

    ``team``: who new services are charged to.
    """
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
