"""The result of a chaos run. It combines the history check, the workloads' invariants, and the problems
found during the run (an unexpected node exit, a lack of progress, a failed client)."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import field
from pathlib import Path

from journal.util.lazy import dataclass
from synod.history import HistoryInvalid, check, load
from synod.history.invariants import Invariants
from synod.history.report import Rule

SHOWN_MAX = 8
INVARIANTS = (
    "at every revision money is neither made nor lost, lists only grow, counters and capacity stay in their"
    " bounds, no port is given out twice; nobody writes what a lock protects after a later holder, each item"
    " of a queue is done once, and each count is one more"
)


@dataclass(slots=True)
class RunResult:
    """A chaos run's result: the checker's report (``text``), and every violation or other failure found."""

    text: str
    problems: list[str] = field(default_factory=list)
    counts: dict[str, int] = field(default_factory=dict)
    rules: dict[str, int] = field(default_factory=dict)
    """The number of violations of each checked rule, by the rule's description."""

    @property
    def ok(self) -> bool:
        return not self.problems

    def word(self, excused: Sequence[str]) -> str:
        """Return PASSED or FAILED; or INCONCLUSIVE if every problem is in ``excused``, the deadlines that
        were missed while this machine was overloaded."""
        return "PASSED" if self.ok else "INCONCLUSIVE" if set(self.problems) <= set(excused) else "FAILED"


def judge(files: Sequence[Path], problems: Sequence[str] = (), *, has_workloads: bool = True) -> RunResult:
    """Check the history in these files. A history that cannot be checked is a failure, not a pass.

    ``has_workloads``: the keys of our workloads have their meaning, which an application's need not.
    """
    try:
        history = load(files)
        report = check(history)
    except (HistoryInvalid, OSError) as error:
        text = f"the history cannot be checked: {error}"
        return RunResult(text, [*problems, text])
    result = RunResult(str(report), list(problems), dict(report.counts))
    violated = Counter(violation.rule for violation in report.violations)
    result.rules = {rule.value: violated[rule] for rule in Rule}
    if not report.ok:
        result.problems.append(result.text)
    if not has_workloads:
        return result
    space = {key: record.value for key, record in history.base.items}
    checker = Invariants(space).fold(c for c in report.commits if c.revision > history.base.revision)
    result.counts["invariants"] = checker.judged
    result.rules[INVARIANTS] = len(checker.violations)
    result.problems.extend(checker.violations[:SHOWN_MAX])
    if checker.violations:
        result.text += f"\ninvariants: VIOLATED: {checker.violations[0]} (of {len(checker.violations)})"
    return result
