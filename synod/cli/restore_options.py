"""The option and the check that ``synod snapshot restore`` and ``synod machine restore`` share."""

import time

from journal.limits import LEASE_TTL_MS_MAX
from journal.snapshots.first_revision import clock_problem
from journal.snapshots.format import Header
from synod.cli.failures import CommandFailed
from synod.cli.options import Duration, option

lock_ttl_option = option(
    "--lock-ttl",
    "lock_ttl_s",
    type=Duration(0, LEASE_TTL_MS_MAX // 1000),
    help="The longest TTL of a lock that an old client may still hold. For so long, no key gets a lease."
    "  [default: the longest in the backup, at least 60s]",
)


def require_clock(header: Header, override: str) -> None:
    if problem := clock_problem(header, time.time()):
        hint = f"Nothing was restored. Set the clock. If the backup's time is the wrong one, give {override}."
        raise CommandFailed(problem, hint=hint)
