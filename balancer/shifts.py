"""A balancer's reports on staged releases: the traffic share it gives each, and the errors since. PURE."""

from collections.abc import Container, Mapping, Sequence

from balancer.counts import Counts
from cluster.network.shifts import Split
from cluster.records.staging import Shift


class Shifts:
    def __init__(self) -> None:
        self.served: Sequence[Split] = ()
        """Those of the configuration that HAProxy runs."""
        self._began: dict[tuple[str, str], Counts] = {}
        """By deployment and group, the totals from which it counts."""
        self._counted_s: dict[tuple[str, int], float] = {}
        """By deployment and share."""
        self._timed_at = 0.0
        self._without_targets: Container[str] = ()
        self._totals: Mapping[str, Counts] = {}

    def pass_time(self, now: float, without_targets: Container[str]) -> None:
        """Count the time in which errors could have shown. ``now``: monotonic seconds."""
        elapsed_s, self._timed_at, before = now - self._timed_at, now, self._counted_s
        self._without_targets = without_targets
        tried = {split.deployment for split in self.served if split.alternate not in without_targets}
        self._counted_s = {
            (deployment, share): before[deployment, share] + elapsed_s * (deployment in tried)
            if (deployment, share) in before
            else 0.0
            for deployment, share in ((split.deployment, split.share) for split in self.served)
        }

    def report(self, totals: Mapping[str, Counts]) -> dict[str, Shift]:
        """Return them by deployment. ``totals``: by group."""
        began, counted, reports = {}, dict[tuple[str, bool], Counts](), {}
        for split in (split for split in self.served if split.deployment):
            for group, is_new in ((split.group, False), (split.alternate, True)):
                key, total = (split.deployment, group), totals.get(group, Counts())
                if key not in began:
                    # What only testers have sent it does not count.
                    began[key] = total if is_new and not split.share else self._began.get(key, total)
                    if not is_new and group in self._without_targets and key in self._began:
                        # Beside the 503s of an old release whose machines are down, any canary looks good.
                        began[key] = began[key].plus(total.since(self._totals.get(group, Counts())))
                    before = counted.get((split.deployment, is_new), Counts())
                    counted[split.deployment, is_new] = before.plus(total.since(began[key]))
            old, new = (counted.get((split.deployment, is_new), Counts()) for is_new in (False, True))
            reports[split.deployment] = Shift(
                share=split.share,
                is_tested=split.is_tested,
                new_requests=max(new.requests, _errors(new)),
                new_errors=_errors(new),
                old_requests=max(old.requests, _errors(old)),
                old_errors=_errors(old),
                counted_minutes=int(self._counted_s.get((split.deployment, split.share), 0) // 60),
            )
        self._began, self._totals = began, dict(totals)
        return reports


def _errors(counts: Counts) -> int:
    return counts.target_5xx + counts.own_5xx
