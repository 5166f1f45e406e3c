"""Filter patterns (``cluster.query.log_patterns``), with the API's errors. PURE."""

from collections.abc import Callable

from cluster.query import log_patterns as patterns
from cluster.query.automaton import Budget
from synod.api.aws.errors import invalid, translate


def matcher(pattern: str, budget: Budget | None = None) -> Callable[[str], bool]:
    """Return the test of a line. Regular expressions spend ``budget``. Both raise ``ApiError``."""
    with translate(patterns.FilterInvalid, invalid):
        test = patterns.matcher(pattern, budget)

    def fits(line: str) -> bool:
        try:
            return test(line)
        except patterns.FilterInvalid as error:
            raise invalid(str(error)) from None

    return fits
