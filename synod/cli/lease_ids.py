"""Lease ids as arguments and in JSON. PURE.

An id has 64 bits. etcd's clients show those from 2**63 on as negative numbers, so both forms are accepted.
"""

import re

EXACT_MAX = 2**53
"""jq and JavaScript round larger numbers."""


def parse_lease(given: object) -> int:
    """Return the id that a number or a string of digits names. Raises ``ValueError``."""
    number = int(given) if isinstance(given, str) and re.fullmatch(r"-?[0-9]{1,20}", given) else given
    if type(number) is not int or not -(2**63) <= number < 2**64:
        raise ValueError("must be a whole number from -2^63 to 2^64-1")
    return number % 2**64


def lease_json(lease: int) -> dict[str, int | str]:
    """Return the JSON fields of an id. Version 1.0 printed those below 2**63 as numbers, and programs rely on
    that, so a large one is repeated as ``lease_text``."""
    fields: dict[str, int | str] = {"lease": lease if lease < 2**63 else str(lease)}
    return fields | {"lease_text": str(lease)} if lease > EXACT_MAX else fields
