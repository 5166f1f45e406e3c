"""The checker's rules for ``transact``: what a function read and wrote must be strictly serializable.

An offer's own conditions are ignored here, because a client that states them wrongly would pass by them. The
offer only tells which commit belongs to which run.
"""

from collections.abc import Callable, Iterable, Mapping

from synod.history.format import (
    Commit,
    OfferRequest,
    Operation,
    Raised,
    Refused,
    Rejected,
    Returned,
    Run,
    TransactRequest,
)
from synod.history.model import Failure, Model, State, effects_of, wrong_change
from synod.history.report import Report, Rule, Violation
from synod.history.runs import RunView


class TransactionChecker:
    """Adds the violations of every call of ``transact`` to ``report``."""

    def __init__(
        self,
        report: Report,
        commits: Mapping[int, Commit],
        committed: Iterable[tuple[int, Operation]],
        model_of: Callable[[int, int, str], Model | None],
        window: Callable[[Operation], tuple[int, int]],
    ) -> None:
        """``committed`` has each committed offer with its revision. ``model_of`` returns the model that has a
        range of revisions, and ``window`` the range in which an operation may have taken effect."""
        self._report, self._commits, self._model_of, self._window = report, commits, model_of, window
        self._committed_runs: dict[tuple[str, int], list[tuple[int, int]]] = {}
        """For each call, the index and the revision of each run that committed."""
        for revision, offer in committed:
            if isinstance(offer.asked, OfferRequest) and offer.asked.run:
                op, index = offer.asked.run
                self._committed_runs.setdefault((offer.client, op), []).append((index, revision))

    def run(self) -> None:
        for call in self._report.history.operations:
            if isinstance(call.asked, TransactRequest):
                self._report.counts["transactions"] += 1
                self._report.counts["runs"] += len(call.runs)
                self._check_call(call)

    def _violated(self, rule: Rule, call: Operation, index: int, text: str) -> None:
        time = call.runs[index].time if rule is Rule.RUN_SNAPSHOT else call.completed or call.invoked
        self._report.violations.append(
            Violation(time, rule, f"run {index + 1} of {call.name} {text}", (call,))
        )

    def _check_call(self, call: Operation) -> None:
        committed = self._committed_runs.get((call.client, call.op), [])
        for index, run in enumerate(call.runs):
            self._check_snapshot(call, index, run)
        for index, revision in committed:
            if index < len(call.runs):
                self._check_commit(call, index, revision)
        self._check_outcome(call, committed)
        if call.runs and (isinstance(call.answer, Raised) or call.answer == Returned(None)):
            self._check_is_current(call)

    def _check_snapshot(self, call: Operation, index: int, run: Run) -> None:
        if run.reads and (model := self._model_of(run.revision, run.revision, "runs")):
            wrong = RunView(run, model).wrong_read(run.revision)
            if wrong := "the history ends before it" if run.revision > model.revision else wrong:
                self._violated(Rule.RUN_SNAPSHOT, call, index, f"read at revision {run.revision}: {wrong}")

    def _check_commit(self, call: Operation, index: int, revision: int) -> None:
        if (model := self._model_of(revision - 1, revision, "runs")) is None:
            return
        run = call.runs[index]
        view = RunView(run, model)
        if wrong := view.wrong_read(revision - 1) or view.failed_expectation(revision - 1):
            self._violated(Rule.RUN_CONFLICT, call, index, f"committed at {revision}; just before, {wrong}")
        if wrong := _wrong_write(run, self._commits[revision], model.at(revision - 1)):
            self._violated(Rule.RUN_WRITES, call, index, f"committed at {revision}, and {wrong}")

    def _check_outcome(self, call: Operation, committed: list[tuple[int, int]]) -> None:
        answer, last = call.answer, len(call.runs) - 1
        revisions = [revision for _, revision in committed]
        for index, revision in committed:
            if index != last:
                self._violated(Rule.RUN_OUTCOME, call, index, f"committed at {revision}, but is not the last")
        if isinstance(answer, Returned) and answer.commit is not None:
            is_right = revisions == [answer.commit]
        elif isinstance(answer, Returned):
            is_right = not revisions and bool(call.runs) and not call.runs[last].writes
        else:
            is_right = len(revisions) <= (0 if isinstance(answer, Raised | Rejected | Refused) else 1)
        if not is_right:
            text = f"has its writes at {' and '.join(map(str, revisions)) or 'no revision'}"
            self._violated(Rule.RUN_OUTCOME, call, last, text)

    def _check_is_current(self, call: Operation) -> None:
        run, (lowest, highest) = call.runs[-1], self._window(call)
        if not (run.reads or run.expect) or (model := self._model_of(lowest, highest, "runs")) is None:
            return
        view, has_returned = RunView(run, model), isinstance(call.answer, Returned)

        def wrong_at(revision: int) -> str | None:
            return view.wrong_read(revision) or (view.failed_expectation(revision) if has_returned else None)

        likeliest = min(max(run.revision, lowest), highest)
        wrong = wrong_at(likeliest)
        if wrong and all(map(wrong_at, [lowest, *view.changes(lowest, highest)])):
            text = f"saw the state of no revision from {lowest} to {highest}; at {likeliest}, {wrong}"
            self._violated(Rule.RUN_STALE, call, len(call.runs) - 1, text)


def _wrong_write(run: Run, commit: Commit, before: State) -> str | None:
    """Describe the first difference between ``commit`` and the run's writes, if there is one."""
    actual = {change.key: change for change in commit.changes}
    leases = {key: change.lease for key, change in actual.items()}
    # The client chooses the lease of a put with a TTL, so only the commit shows it.
    writes = [
        {**write, "lease": leases.get(write["put"], 0)} if "ttl_s" in write else write for write in run.writes
    ]
    effects = effects_of(OfferRequest("", tuple(writes)), before)
    if isinstance(effects, Failure):
        return effects.text
    for key, put in {write["put"]: write for write in writes if "put" in write}.items():
        if "ttl_s" in put and not put["lease"] and effects.changes[key].value is not None:
            return f"bound {key!r} to no lease, despite its TTL"
    return wrong_change(effects, actual)
