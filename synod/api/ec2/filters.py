"""Parameters common to EC2's listings: ``Filters`` and ``DryRun``."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any

from cluster.query.automaton import Budget, BudgetSpent, Program, wildcards
from synod.api.aws.arns import Arns
from synod.api.aws.errors import ApiError, invalid
from synod.api.core.calls import Call

PAGE_MAX = 1_000
VALUES_MAX = 200
VALUE_CHARS_MAX = 255
STEPS_MAX = VALUES_MAX * (3 * VALUE_CHARS_MAX + 2)
"""What the longest values come to, if they are all stars."""


class Filters:
    """Those of one call. ``names``: what may be filtered by, beside tags. Raises ``ApiError``."""

    def __init__(self, call: Call[Arns], names: Collection[str]) -> None:
        given = [(each.get("Name") or "", each.get("Values") or []) for each in filters_of(call)]
        texts = [value for _, values in given for value in values]
        if len(texts) > VALUES_MAX or any(len(text) > VALUE_CHARS_MAX for text in texts):
            raise invalid(f"Filters can have {VALUES_MAX} values of {VALUE_CHARS_MAX} characters.")
        for name, _ in given:
            if name not in names and name != "tag-key" and not name.startswith("tag:"):
                raise invalid(
                    f"The filter {name[:60]!r} is not one of {', '.join(names)}, tag-key and tag:KEY."
                )
        self._all = [
            (name, Program(wildcards(values), STEPS_MAX) if values else None) for name, values in given
        ]
        self._budget = Budget()

    def keep(self, facts: Mapping[str, str | Sequence[str]], tags: Mapping[str, str]) -> bool:
        """Say whether a resource passes them all. Of a fact that is a list, one item must match."""
        known = {**facts, "tag-key": list(tags), **{f"tag:{key}": value for key, value in tags.items()}}
        return all(
            values is not None and self._matches(values, known.get(name, ())) for name, values in self._all
        )

    def _matches(self, values: Program, fact: str | Sequence[str]) -> bool:
        try:
            return any(values.matches(it, self._budget) for it in ([fact] if isinstance(fact, str) else fact))
        except BudgetSpent as error:
            raise invalid(f"Filters: {error}.") from None


def filters_of(call: Call[Arns]) -> Sequence[Mapping[str, Any]]:
    """Return the filters as they were given. DescribeNatGateways has another name for them."""
    return call.get("Filters") or call.get("Filter") or []


def refuse_dry_run(call: Call[Arns]) -> None:
    if call.get("DryRun"):
        raise ApiError("DryRunOperation", "The request would have succeeded, but DryRun is set.", status=412)
