"""Validates the DNS names that Synod serves. PURE."""

import re

DNS_NAME_CHARS_MAX = 189
"""Of DNS's 253, 64 are left for an endpoint's label in front."""
LABEL = re.compile(r"[A-Za-z0-9_-]{1,63}")


def name_problem(name: str) -> str | None:
    """Return why a text is no DNS name of ours, None where it is one."""
    if len(name) > DNS_NAME_CHARS_MAX:
        return f"the DNS name {name[:60]!r}… is longer than {DNS_NAME_CHARS_MAX} characters"
    if not all(map(LABEL.fullmatch, name.split("."))):
        return f"{name!r} is not a DNS name: labels of 1 to 63 letters, digits, '-' and '_', joined by dots"
    return None
