"""Time zones by their names, as the IANA has them."""

import re
from datetime import tzinfo
from functools import lru_cache
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cluster.syntax.cron_fields import ExpressionInvalid

_NAME = re.compile(r"[A-Za-z0-9_+-]{1,40}(/[A-Za-z0-9_+-]{1,40}){0,2}")


@lru_cache(maxsize=1_000)
def zone_of(name: str) -> tzinfo:
    """Return a time zone. Raises ``ExpressionInvalid``."""
    try:
        if _NAME.fullmatch(name):  # it becomes a path
            return ZoneInfo(name)
    except ZoneInfoNotFoundError, OSError, ValueError:
        pass
    raise ExpressionInvalid(f"unknown time zone {name[:80]!r}; example: Europe/Berlin")
