"""The label by which a Compose service asks for what ``synod expose --https`` gives. PURE."""

import re
from typing import NamedTuple

from cluster.records.certificates import HTTPS_PORT, host_refusal

LABEL = "io.synod.https"
SITES_MAX = 25


class Site(NamedTuple):
    host: str
    port: int
    container_port: int | None


def sites_in(label: str | None) -> list[Site]:
    """Parse ``HOST[:PORT][=CONTAINER_PORT]``, separated by commas or spaces. Raises ``ValueError``."""
    sites = []
    for word in (label or "").lower().replace(",", " ").split():
        match = re.fullmatch(r"([^:=]+)(?::([0-9]{1,5}))?(?:=([0-9]{1,5}))?", word)
        if match is None or any(port and not 0 < int(port) < 65_536 for port in match.groups()[1:]):
            raise ValueError(f"{LABEL}: expected HOST[:PORT][=CONTAINER_PORT], got {word[:100]!r}")
        if why := host_refusal(match[1]):
            raise ValueError(f"{LABEL}: {why}")
        sites.append(Site(match[1], int(match[2] or HTTPS_PORT), int(match[3]) if match[3] else None))
    if len(sites) > SITES_MAX:
        raise ValueError(f"{LABEL}: expected at most {SITES_MAX} hosts")
    return sites
