"""The cluster's ``journal.model.workload`` hooks: hints to journal nodes about its records. PURE."""

import re
from typing import Final

from journal.model.workload import Keys, Workload
from journal.offers import prefix_range
lazy from cluster.records.events import ROUTED, routed

_CHANGED: Final = re.compile(
    rb"(cluster|taskdef|balancer|names|secret|identity|blox)/|sqs/(queue|size|envelope)/|events/(rule|routed)"
)
"""Records that are changed in order to stop, scale in, drain, deregister or purge something."""
_CREATED: Final = re.compile(
    rb"cluster/[^/]+/(status|alive|target)/|balancer/process/|sqs/size/|identity/revoked/"
    rb"|attempt/|cluster/[^/]+/job/[^/]+/(status$|step/|data/)"
)
"""Records that such a change brings with it, such as a job's outcomes, and those of processes that carry it
out."""

_PAGE_KEYS, _PAGE_BYTES = 1_000, 1024 * 1024


class ClusterWorkload(Workload):
    def is_urgent(self, key: bytes, *, exists: bool) -> bool:
        return (_CHANGED if exists else _CREATED).match(key) is not None

    def unread_after(self, keys: Keys) -> int | None:
        """Events are made from the history, so rules need what the dispatcher has not routed yet."""
        start: bytes | None
        start, end = prefix_range(b"events/rule")  # those of custom buses too
        created: list[int] = []
        while start is not None:
            rules, start = keys.scan(start, end, None, _PAGE_KEYS, _PAGE_BYTES)
            created += [rule.create for _key, rule in rules]
        if not created:
            return None

        return max(routed(keys.get(ROUTED)).revision, min(created))
