"""The checker: verifies that a recorded history is strictly serializable and that its tails are correct.

The journal reports the revision of each accepted offer, so the checker only has to verify that
order, and need not search for one. The steps:

1. Tails: they must agree, and they yield the commit log, revision by revision.
2. Offers: each acknowledged offer is in the log exactly once, at its acknowledged revision.
3. Real-time order: an offer commits above every revision observed before its invocation.
4. Replay: every commit's conditions and effects match a simple reference model.
5. Rejections: each reason was true at some point between invocation and completion.
6. Reads: they are not stale, are monotonic per client, and equal the model's state.
7. Leases: none expires before its TTL has elapsed, or is reported as gone while it exists.
8. Transactions: what their functions read and wrote is strictly serializable (``transactions``).

Unrecorded clients (``foreign_any``) leave some facts in doubt: see ``leases``, and ``Model.recreated``. They
may also compact commits before any tail is recorded. The replay then resumes at the next recorded key space,
and what depends on the gap is counted as not judged.

The report leads with the earliest violation, because one bug often causes many
anomalies.
"""

import re
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate, zip_longest
from operator import attrgetter, itemgetter

from synod.history.format import (
    Absent,
    Accepted,
    Change,
    Commit,
    CompactRequest,
    GetRequest,
    GetResponse,
    History,
    HistoryInvalid,
    KeepAliveRequest,
    KeptAlive,
    LeaseGone,
    OfferRequest,
    Operation,
    OutcomeRequest,
    Record,
    Refused,
    Rejected,
    ScanRequest,
    ScanResponse,
    TailRequest,
)
from synod.history.model import (
    Effects,
    Failure,
    Model,
    effects_of,
    failed_conditions,
    possible_failures,
    wrong_change,
)
from synod.history.report import Report, Rule, Violation
from synod.history.seen import ObservedRevisions, observations
from synod.history.tails import filter_anomaly, sequence_anomaly
from synod.history.transactions import TransactionChecker

EXPIRY_LABEL = re.compile(r"lease (\d+) expired")
"""The label of a lease expiry, which the leader commits without a client id."""
REVOKED_LABEL = re.compile(r"lease (\d+) of a revoked identity")
"""The label with which the leader ends a lease before its TTL has elapsed."""
EMPTY_LABELS = ("above the forgotten clients", "etcd")
"""Labels of the two kinds of empty commit that nodes make to advance the revision: the leader's, so that new
clients are not mistaken for evicted sessions, and any node's, so that etcd clients never see revision 0."""
DEFAULTS = OfferRequest("bound the history", ({"put": "synod/retention", "value": "{}"},))
"""The commit at revision 1 that sets the default retention policy, if the cluster compacts automatically."""


def check(history: History, *, clock_rates: float = 0.0) -> Report:
    """Check all rules. Raise ``HistoryInvalid`` if the history is too incomplete to check.

    ``clock_rates`` is the maximum clock drift, as a fraction; a lease may expire that much earlier.
    """
    return _Checker(history, clock_rates).run()


class _Checker:
    def __init__(self, history: History, clock_rates: float) -> None:
        self.history = history
        self.clock_rates = clock_rates
        self.report = Report(history)
        self.commits: dict[int, Commit] = {}  # the commit log, by revision
        self.last = history.base.revision
        self.offers: dict[str, Operation] = {}  # by label
        self.labels_by_id: dict[tuple[str, int], str] = {}
        self.committed: list[tuple[int, int, Operation]] = []  # (invoked, revision, operation), by invocation
        self.lowest_later: list[int] = []  # [i]: the lowest revision in committed[i:]
        self.observations = [seen for operation in history.operations for seen in observations(operation)]
        self.seen = ObservedRevisions(self.observations)
        self.base = history.base.revision
        self.models = [Model(self.base, history.base.items)]  # one for each stretch without a gap
        self.gaps: list[range] = []  # revisions that were compacted before any tail had them
        self.compacted = 0  # the oldest revision that some node retains at the end

    def violated(self, time: int, rule: Rule, text: str, *operations: Operation | None) -> None:
        involved = tuple(operation for operation in operations if operation is not None)
        self.report.violations.append(Violation(time, rule, text, involved))

    def _is_in_gap(self, revision: int) -> bool:
        return any(revision in gap for gap in self.gaps)

    def _model_of(self, lowest: int, highest: int, kind: str) -> Model | None:
        """Return the model that has these revisions. Without one, count one of ``kind`` as not judged."""
        for model in self.models:
            if model.base <= lowest and min(highest, self.last) <= model.revision:
                return model
        self.report.counts[f"{kind} not judged"] += 1
        return None

    def run(self) -> Report:
        self._index()
        self._tails()
        self._identities()
        self._real_time()
        self._replay()
        self._filtered_tails()
        self._rejections()
        self._reads()
        self._outcomes()
        self._leases()
        self._gone_leases()
        self._hash_chains()
        committed = ((revision, offer) for _, revision, offer in self.committed)
        TransactionChecker(self.report, self.commits, committed, self._model_of, self._window).run()
        self.report.commits = [self.commits[revision] for revision in sorted(self.commits)]
        return self.report

    def _index(self) -> None:
        counts = self.report.counts
        for operation in self.history.operations:
            asked = operation.asked
            if isinstance(asked, OfferRequest):
                if asked.label in self.offers:
                    raise HistoryInvalid(f"two offers have the label {asked.label!r}: labels must be unique")
                self.offers[asked.label] = operation
                if asked.by_id and asked.id:
                    self.labels_by_id[asked.id] = asked.label
                name = type(operation.answer).__name__.lower() if operation.answer else "unknown"
                counts["offers"] += 1
                counts[name] += 1

    def _label(self, commit: Commit) -> str:
        """Return the label under which the offer of ``commit`` was recorded, if it was."""
        return self.labels_by_id.get((commit.client, commit.sequence), commit.label)

    # -- 1. tails -------------------------------------------------------------------

    def _tails(self) -> None:
        source: dict[int, Operation] = {}
        finals: list[tuple[int, Operation]] = []
        covered = self.base
        unfiltered: list[Operation] = []
        for operation in self.history.operations:
            asked = operation.asked
            if isinstance(asked, TailRequest):
                self.report.counts["tails"] += 1
                end, fault = sequence_anomaly(operation, asked)
                if fault is not None:
                    missing_offer = self._offer_at(fault.expected)
                    self.violated(fault.time, fault.rule, fault.text, operation, missing_offer)
                if not asked.is_filtered:
                    unfiltered.append(operation)
                    if asked.final and not isinstance(operation.answer, Refused):
                        finals.append((end, operation))
                        self.compacted = max(self.compacted, asked.after + 1)
        for operation in unfiltered:
            for message in operation.messages:
                self.last = max(self.last, message.last)
                for commit in message.commits:
                    first_copy = self.commits.setdefault(commit.revision, commit)
                    source.setdefault(commit.revision, operation)
                    if first_copy != commit:
                        other = source[commit.revision]
                        text = f"revision {commit.revision}: {_difference(first_copy, commit)}"
                        self.violated(message.time, Rule.TAILS_EQUAL, text, other, operation)
        spans = [(message.first, message.last) for operation in unfiltered for message in operation.messages]
        if self.history.foreign_any:  # a final tail is empty if it was overtaken by a compaction
            self.last = max(self.last, self.compacted - 1)
            spans.append((self.last + 1, self.last))
        for start, end in sorted(spans):
            if self.history.foreign_any and covered + 1 < start <= self.compacted:
                self.gaps.append(range(covered + 1, start))
                self.report.counts["revisions not judged"] += start - covered - 1
            elif start > covered + 1:
                raise HistoryInvalid(
                    f"no unfiltered tail was recorded over revisions {covered + 1}..{start - 1}"
                )
            covered = max(covered, end)
        if not finals:
            raise HistoryInvalid("no final tail was recorded: the end of the history is unknown")
        for end, operation in finals:
            if end < self.last:
                text = f"this final tail ends at {end}, the history at {self.last}"
                self.violated(operation.completed or operation.invoked, Rule.TAIL_END, text, operation)
        self.report.counts["revisions"] = self.last

    def _offer_at(self, revision: int) -> Operation | None:
        """Return the offer that was acknowledged at ``revision``."""
        return next((offer for offer in self.offers.values() if offer.answer == Accepted(revision)), None)

    def _filtered_tails(self) -> None:
        for operation in self.history.operations:
            fault = filter_anomaly(operation, self.commits, self._is_in_gap)
            if fault is not None:
                self.violated(fault.time, fault.rule, fault.text, operation)

    # -- 2. offers and commits --------------------------------------------------------

    def _identities(self) -> None:
        ids: dict[tuple[str, int], Commit] = {}
        labels: dict[str, Commit] = {}
        for revision in sorted(self.commits):
            commit = self.commits[revision]
            operation = self.offers.get(self._label(commit))
            time = (operation.completed or operation.invoked) if operation else self._first_seen(revision)
            same_id = ids.get((commit.client, commit.sequence)) if commit.client else None
            if earlier := same_id or labels.get(self._label(commit)):
                text = f"{_name(commit)} is committed at {earlier.revision} and again at {revision}"
                self.violated(time, Rule.DOUBLED, text, operation)
            ids.setdefault((commit.client, commit.sequence), commit)
            if operation is None:
                if not self.history.foreign_any and commit.client:
                    text = f"revision {revision} is {_name(commit)}, which no recorded client offered"
                    self.violated(time, Rule.INVENTED, text)
                continue
            if self._label(commit) not in labels:
                self.committed.append((operation.invoked, revision, operation))
            labels.setdefault(self._label(commit), commit)
            self._identity(commit, operation, time)
        for label, operation in self.offers.items():
            if isinstance(operation.answer, Accepted) and label not in labels:
                revision = operation.answer.revision
                if self._is_in_gap(revision):
                    self.committed.append((operation.invoked, revision, operation))
                    continue
                actual = self.commits.get(revision)
                text = (
                    f"acknowledged at revision {revision}, where the history has "
                    f"{_name(actual) if actual else 'nothing'}"
                )
                self.violated(operation.completed or 0, Rule.LOST, text, operation)

    def _identity(self, commit: Commit, operation: Operation, time: int) -> None:
        asked, answer = operation.asked, operation.answer
        assert isinstance(asked, OfferRequest)
        if asked.id is not None and asked.id != (commit.client, commit.sequence):
            text = f"revision {commit.revision} carries {commit.client}/{commit.sequence}, not {asked.id}"
            self.violated(time, Rule.IDENTITY, text, operation)
        if isinstance(answer, Accepted) and answer.revision != commit.revision:
            text = f"acknowledged at revision {answer.revision}, but committed at {commit.revision}"
            self.violated(time, Rule.LOST, text, operation)
        if isinstance(answer, Rejected | Refused):
            text = f"reported as {type(answer).__name__.lower()}, but committed at {commit.revision}"
            self.violated(time, Rule.NOT_ACCEPTED, text, operation)

    def _first_seen(self, revision: int) -> int:
        times = (
            message.time
            for operation in self.history.operations
            for message in operation.messages
            if message.first <= revision <= message.last
        )
        return min(times, default=0)

    # -- 3. real time -----------------------------------------------------------------

    def _real_time(self) -> None:
        self.committed.sort(key=lambda item: item[0])
        backwards = (revision for _, revision, _ in reversed(self.committed))
        self.lowest_later = list(accumulate(backwards, min, initial=self.last + 1))[::-1]
        for invoked, revision, operation in self.committed:
            highest, observer = self.seen.before(invoked)
            if highest >= revision:
                assert observer is not None
                text = (
                    f"{operation.name} is at revision {revision}, but {observer.name} had seen "
                    f"revision {highest} before {operation.name} was invoked"
                )
                self.violated(operation.completed or invoked, Rule.REAL_TIME, text, observer, operation)

    def _window(self, operation: Operation) -> tuple[int, int]:
        """Return the (lowest, highest) revision at which ``operation`` may have taken effect."""
        lowest = max(self.base, self.seen.before(operation.invoked)[0])
        end = operation.completed if operation.completed is not None else operation.invoked
        index = bisect_right(self.committed, end, key=itemgetter(0))
        highest = self.lowest_later[index] - 1
        return min(lowest, self.last), max(min(highest, self.last), min(lowest, self.last))

    # -- 4. the replay ------------------------------------------------------------------

    def _replay(self) -> None:
        self._replay_until_gap()
        for base in sorted(self.history.resumed, key=attrgetter("revision")):
            if base.revision > self.models[-1].revision:
                self.models.append(Model(base.revision, base.items))
                self._replay_until_gap()
        # After a gap, a tail may have commits from before the key space was read again.
        for revision in self.commits:
            if revision > self.base and not any(
                each.base < revision <= each.revision for each in self.models
            ):
                self.report.counts["revisions not judged"] += 1

    def _replay_until_gap(self) -> None:
        model = self.models[-1]
        for revision in range(model.base + 1, self.last + 1):
            commit = self.commits.get(revision)
            if commit is None:
                if self._is_in_gap(revision):
                    return
                model.apply(revision, {})  # it was reported with the tails
                continue
            actual = {change.key: change for change in commit.changes}
            operation = self.offers.get(self._label(commit))
            effects = self._replay_offer(commit, actual, operation) if operation else None
            if operation is None and not commit.client:
                effects = self._replay_system_commit(commit, actual)
            model.apply(revision, actual, effects)

    def _replay_offer(
        self, commit: Commit, actual: dict[str, Change], operation: Operation
    ) -> Effects | None:
        asked = operation.asked
        assert isinstance(asked, OfferRequest)
        state = self.models[-1].now
        time = operation.completed or operation.invoked
        where = f"{operation.name} was accepted at revision {commit.revision}"
        if failure := next(failed_conditions(asked, state), None):
            culprit = self.commits.get(failure.revision)
            other = self.offers.get(self._label(culprit)) if culprit else None
            self.violated(time, Rule.CONDITIONS, f"{where}, although {failure.text}", operation, other)
        effects = effects_of(asked, state)
        if isinstance(effects, Failure):
            self.violated(time, Rule.CONDITIONS, f"{where}, although {effects.text}", operation)
            return None
        if difference := wrong_change(effects, actual):
            self.violated(time, Rule.EFFECTS, f"{where} and {difference}", operation)
        return effects

    def _replay_system_commit(self, commit: Commit, actual: dict[str, Change]) -> Effects | None:
        """Check a commit that has no client id. It must be a lease expiry that deletes exactly the lease's
        keys, an empty commit with one of ``EMPTY_LABELS``, or the default retention at revision 1."""
        expiry = EXPIRY_LABEL.fullmatch(commit.label) or REVOKED_LABEL.fullmatch(commit.label)
        expected: Effects | Failure | None = Effects() if commit.label in EMPTY_LABELS else None
        if (commit.revision, commit.label) == (1, DEFAULTS.label):
            expected = effects_of(DEFAULTS, self.models[-1].now)
        elif expiry is not None:
            expected = effects_of(
                OfferRequest(commit.label, ({"lease_revoke": int(expiry[1])},)), self.models[-1].now
            )
        if isinstance(expected, Effects) and expected.changes == actual:
            return expected
        # A base may lack the keys of unrecorded clients, so only without one are a lease's keys known.
        if not self.history.foreign_any or (expiry is not None and not self.base):
            text = f"revision {commit.revision} ({commit.label!r}) is not a valid system commit"
            self.violated(self._first_seen(commit.revision), Rule.INVENTED, text)
        return Effects(revoked={int(expiry[1])}) if expiry else None

    # -- 5. rejections ---------------------------------------------------------------------

    def _rejections(self) -> None:
        for operation in self.offers.values():
            if isinstance(operation.answer, Rejected):
                self._check_rejection(operation, operation.answer)

    def _check_rejection(self, operation: Operation, receipt: Rejected) -> None:
        asked, time = operation.asked, operation.completed or 0
        assert isinstance(asked, OfferRequest)
        lowest, highest = self._window(operation)
        if receipt.reason == "limit":
            self.report.counts["receipts not judged"] += 1
            return
        if (model := self._model_of(lowest, highest, "receipts")) is None:
            return
        if receipt.reason == "compacted":
            is_foreign = self.history.foreign_any and asked.at < receipt.revision <= self.compacted
            is_justified = (is_foreign and bool(asked.reads or asked.ranges)) or any(
                isinstance(other.asked, CompactRequest)
                and other.asked.revision > asked.at
                and other.invoked < time
                for other in self.history.operations
            )
        elif receipt.reason in ("read", "range"):
            is_justified = self._is_valid_conflict(model, asked, receipt, highest)
        elif receipt.reason == "expect" and 0 < dict(asked.expect).get(receipt.key, 0) <= lowest:
            is_justified = self._is_valid_expect_failure(model, asked, receipt, highest)
        else:
            is_justified = any(
                _justifies(failure, receipt)
                for revision in self._candidate_revisions(model, asked, receipt, lowest, highest)
                for failure in possible_failures(asked, model.at(revision))
            )
        if not is_justified:
            text = (
                f"{operation.name} was rejected ({receipt.reason} {receipt.key!r} at {receipt.revision}), "
                f"which was not true at any revision from {lowest} to {highest}"
            )
            self.violated(time, Rule.RECEIPT, text, operation)
        winner = self.commits.get(receipt.revision)
        names_winner = (
            receipt.label and receipt.revision > self.base and not self._is_in_gap(receipt.revision)
        )
        if names_winner and (winner is None or winner.label != receipt.label):
            text = f"the receipt names {receipt.label!r} as the winner at revision {receipt.revision}"
            self.violated(time, Rule.RECEIPT, text, operation)

    def _is_valid_conflict(self, model: Model, asked: OfferRequest, receipt: Rejected, highest: int) -> bool:
        """Return whether a rejection for a conflict names a real write to a key that the offer read. Any
        write after the offer's read revision ``at`` will do, even one from before the offer was invoked."""
        key = receipt.key
        was_read = (
            key in asked.reads
            if receipt.reason == "read"
            else any(start <= key and (not end or key < end) for start, end in asked.ranges)
        )
        if receipt.revision <= model.base:  # the key may have been deleted before the recording began
            return was_read and receipt.revision > asked.at
        return was_read and receipt.revision in model.modifications(key, asked.at, highest)

    def _is_valid_expect_failure(
        self, model: Model, asked: OfferRequest, receipt: Rejected, highest: int
    ) -> bool:
        """Return whether a rejected compare-and-swap (``expect``) names a state that the key really had. A
        key never returns to an earlier modification revision, so any state but the expected one will do."""
        key, expected = receipt.key, dict(asked.expect)[receipt.key]
        changes = model.modifications(key, 0, highest)
        if receipt.revision:
            return receipt.revision != expected and (
                receipt.revision in changes or receipt.revision <= model.base
            )
        moments = [expected, *(revision for revision in changes if revision > expected)]
        return any(model.at(revision).get(key) is None for revision in moments if revision <= highest)

    def _candidate_revisions(
        self, model: Model, asked: OfferRequest, receipt: Rejected, lowest: int, highest: int
    ) -> Iterable[int]:
        """Return the revisions in [lowest, highest] at which to test whether a rejection was justified.

        These are ``lowest`` and each one that changed a key of the offer; or all of them, if the offer
        involves leases or range deletes.
        """
        if any(
            {"delete_range", "lease_grant", "lease_revoke"} & m.keys() or m.get("lease")
            for m in asked.mutations
        ):
            return range(lowest, highest + 1)
        keys = {receipt.key} | {
            m[name]
            for m in asked.mutations
            for name in ("put", "delete", "adjust", "add", "remove")
            if name in m
        }
        moments = {lowest}
        for key in keys:
            moments.update(model.modifications(key, lowest, highest))
        return sorted(moments)

    # -- 6. reads ----------------------------------------------------------------------------

    def _reads(self) -> None:
        clients: dict[str, list[tuple[int, int, Operation]]] = {}
        for operation in self.history.operations:
            clients.setdefault(operation.client, []).extend(observations(operation))
        sessions = {client: ObservedRevisions(seen) for client, seen in clients.items()}
        for operation in self.history.operations:
            asked, answer = operation.asked, operation.answer
            if isinstance(asked, GetRequest | ScanRequest) and isinstance(answer, GetResponse | ScanResponse):
                self.report.counts["reads"] += 1
                self._freshness(operation, asked, answer.revision, sessions[operation.client])
                self._content(operation, asked, answer)

    def _freshness(
        self, operation: Operation, asked: GetRequest | ScanRequest, revision: int, session: ObservedRevisions
    ) -> None:
        time = operation.completed or operation.invoked
        if revision > self.last:
            text = f"{operation.name} read revision {revision}, but the history ends at {self.last}"
            self.violated(time, Rule.READ_CONTENT, text, operation)
        if asked.at is not None:
            if revision != asked.at:
                text = f"{operation.name} asked for revision {asked.at} and got {revision}"
                self.violated(time, Rule.READ_CONTENT, text, operation)
            return
        if asked.consistency == "linearizable":
            highest, observer = self.seen.before(operation.invoked)
            if revision < highest:
                assert observer is not None
                text = (
                    f"{operation.name} read revision {revision}, but {observer.name} had seen revision "
                    f"{highest} before {operation.name} was invoked"
                )
                self.violated(time, Rule.STALE_READ, text, observer, operation)
        if revision < asked.at_least:
            text = f"{operation.name} asked for revision {asked.at_least} or later and got {revision}"
            self.violated(time, Rule.STALE_READ, text, operation)
        highest, observer = session.before(operation.invoked)
        if revision < highest:
            assert observer is not None
            text = f"{operation.client} had seen revision {highest} ({observer.name}), then read {revision}"
            self.violated(time, Rule.BACKWARDS, text, observer, operation)

    def _content(
        self, operation: Operation, asked: GetRequest | ScanRequest, answer: GetResponse | ScanResponse
    ) -> None:
        if (model := self._model_of(answer.revision, answer.revision, "reads")) is None:
            return
        state = model.at(answer.revision)
        expected: list[tuple[str, Record | None]]
        got: list[tuple[str, Record | None]]
        if isinstance(asked, GetRequest) and isinstance(answer, GetResponse):
            expected = [(key, state.get(key)) for key in asked.keys]
            got = list(zip(asked.keys, answer.records, strict=False))
        elif isinstance(asked, ScanRequest) and isinstance(answer, ScanResponse):
            if asked.reverse:
                expected = [*reversed(state.scan(answer.next_key or asked.start, asked.end))]
            else:
                expected = [*state.scan(asked.start, answer.next_key or asked.end)]
            got = [*answer.items]
        else:
            raise HistoryInvalid(f"operation {operation.name}: the response does not match the request")
        if expected != got:
            creations = {key: record.create for key, record in got if record}
            expected = [
                (key, record and model.recreated(key, record, creations.get(key, 0)))
                for key, record in expected
            ]
        if expected != got:
            pairs = zip_longest(expected, got, fillvalue="nothing")
            should, did = next(pair for pair in pairs if pair[0] != pair[1])
            text = f"{operation.name} at revision {answer.revision} got {did} instead of {should}"
            self.violated(operation.completed or operation.invoked, Rule.READ_CONTENT, text, operation)

    # -- outcome queries, leases and hash chains -----------------------------------------------

    def _outcomes(self) -> None:
        revisions = {self._label(commit): revision for revision, commit in self.commits.items()}
        for operation in self.history.operations:
            asked, answer = operation.asked, operation.answer
            if not isinstance(asked, OutcomeRequest):
                continue
            revision = revisions.get(asked.label)
            if isinstance(answer, Accepted):
                wrong = answer.revision != revision and not (
                    revision is None and self._is_in_gap(answer.revision)
                )
            elif isinstance(answer, Rejected | Refused):
                wrong = revision is not None
            elif isinstance(answer, Absent):
                wrong = revision is not None and revision <= self.seen.before(operation.invoked)[0]
            else:
                continue
            if wrong:
                text = f"{asked.label!r} is at {revision or 'no revision'}"
                offer = self.offers.get(asked.label)
                self.violated(operation.completed or 0, Rule.OUTCOME, text, offer, operation)

    def _leases(self) -> None:
        """Check that no lease expires early. A TTL starts no earlier than the invocation of the grant or
        keep-alive, and an expiry is decided before it is observed, so none may be observed within the TTL."""
        expired = {
            revision: int(expiry[1])
            for revision, commit in self.commits.items()
            if not commit.client and (expiry := EXPIRY_LABEL.fullmatch(commit.label))
        }
        first_observed = self._first_observations()
        for operation, lease, ttl_ms, (lowest, highest) in self._lease_guarantees():
            # A lease id may be reused. The TTL applies to one of the grants that existed during the window,
            # and the last of those ends latest.
            if (model := self._model_of(lowest, highest, "leases")) is None:
                continue
            ends = model.leases.ends(lease, lowest, highest)
            if isinstance(operation.answer, KeptAlive) and not ends:
                text = f"lease {lease} was renewed, but existed at no revision from {lowest} to {highest}"
                self.violated(operation.completed or 0, Rule.LEASE_TERM, text, operation)
            elif ends and all(end in expired for end in ends):
                time, observer = first_observed(ends[-1] or 0)
                early = operation.invoked + int(ttl_ms * 1_000_000 / (1 + self.clock_rates)) - time
                if early > 0:
                    text = (
                        f"lease {lease} expired at revision {ends[-1]}, which was seen {early / 1e6:.0f} ms "
                        f"before its TTL of {ttl_ms} ms had elapsed"
                    )
                    self.violated(time, Rule.LEASE_TERM, text, operation, observer)

    def _lease_guarantees(self) -> Iterator[tuple[Operation, int, int, tuple[int, int]]]:
        """Yield (operation, lease, TTL in ms, revision range in which it took effect) for each committed
        lease grant and each successful keep-alive."""
        for _invoked, revision, operation in self.committed:
            assert isinstance(operation.asked, OfferRequest)
            for mutation in operation.asked.mutations:
                if "lease_grant" in mutation:
                    yield operation, mutation["lease_grant"], mutation["ttl_ms"], (revision, revision)
        for operation in self.history.operations:
            if isinstance(operation.asked, KeepAliveRequest) and isinstance(operation.answer, KeptAlive):
                self.report.counts["keep-alives"] += 1
                yield operation, operation.asked.lease, operation.answer.ttl_ms, self._window(operation)

    def _gone_leases(self) -> None:
        for operation in self.history.operations:
            if isinstance(operation.asked, KeepAliveRequest) and isinstance(operation.answer, LeaseGone):
                lease, (lowest, highest) = operation.asked.lease, self._window(operation)
                model = self._model_of(lowest, highest, "leases")
                if model and model.leases.exists_throughout(lease, lowest, highest):
                    text = f"lease {lease} exists from revision {lowest} to {highest}"
                    self.violated(operation.completed or 0, Rule.LEASE_GONE, text, operation)

    def _first_observations(self) -> Callable[[int], tuple[int, Operation]]:
        """Return a function from a revision to the time and operation that first showed it to exist."""
        seen = sorted(self.observations, key=itemgetter(1, 0))
        backwards = ((time, operation) for time, _, operation in reversed(seen))
        earliest: list[tuple[int, Operation]] = list(accumulate(backwards, partial(min, key=itemgetter(0))))
        earliest.reverse()
        return lambda revision: earliest[bisect_left(seen, revision, key=itemgetter(1))]

    def _hash_chains(self) -> None:
        by_slot: dict[int, tuple[int, str]] = {}
        for chain in self.history.chains:
            node, digest = by_slot.setdefault(chain.slot, (chain.node, chain.chain))
            if digest != chain.chain:
                text = f"slot {chain.slot}: node {node} has {digest}, node {chain.node} has {chain.chain}"
                self.violated(chain.time, Rule.CHAINS, text)
        self.report.counts["chains"] = len(self.history.chains)


def _justifies(failure: Failure, receipt: Rejected) -> bool:
    return (
        failure.reason == receipt.reason
        and (failure.reason in ("future", "lease") or failure.key == receipt.key)
        and (
            failure.reason in ("future", "lease", "absent", "expect") or failure.revision == receipt.revision
        )
    )


def _name(commit: Commit) -> str:
    ident = f"{commit.client}/{commit.sequence}" if commit.client else "no client"
    return f"{commit.label!r} ({ident})"


def _difference(one: Commit, other: Commit) -> str:
    if _name(one) != _name(other):
        return f"{_name(one)} in one tail, {_name(other)} in another"
    return f"{_name(one)} as {one.changes} in one tail, as {other.changes} in another"
