"""The cluster query language, as the API takes it: in ``filter`` and in placement constraints."""

from collections.abc import Callable, Mapping
from typing import Any

from cluster.query import Budget, BudgetSpent, QueryInvalid, compiled, facts_of
from cluster.state import ClusterState, InstanceView
from synod.api.aws.errors import ApiError, translate
from synod.api.ecs.errors import invalid

CONSTRAINTS_MAX = 10
"""Of a call."""
DEFINITION_CHARACTERS_MAX = 64 * 1024
"""Of all expressions of a task definition, which every placement reads. ECS allows no larger definition."""


def instance_filter(state: ClusterState, expression: str | None) -> Callable[[InstanceView], bool] | None:
    """Return whether an instance fits an expression; None where there is none. Both raise ``ApiError``."""
    if not expression:
        return None
    with translate(QueryInvalid, invalid, "Invalid filter: {}"):
        matches = compiled(expression).within(Budget())

    def fits(view: InstanceView) -> bool:
        try:
            return matches(facts_of(state, view))
        except BudgetSpent as error:
            raise invalid(f"Invalid filter: {error}.") from None

    return fits


def check_constraint(given: Mapping[str, Any], error: Callable[[str], ApiError]) -> None:
    """Raise ``error`` with what is wrong with a placement constraint of a call; nothing if it is right."""
    expression = given.get("expression") or ""
    match given.get("type"):
        case None:
            raise error("placementConstraints: type is required.")
        case "distinctInstance":
            if expression:
                raise error("placementConstraints: distinctInstance takes no expression.")
        case _:
            if not expression:
                raise error("placementConstraints: memberOf needs an expression.")
            with translate(QueryInvalid, error, "Invalid expression in placementConstraints: {}"):
                compiled(expression)
