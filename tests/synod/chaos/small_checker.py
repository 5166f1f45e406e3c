"""A second, minimal history checker, written only from ``docs/reference/history-format.md``.

It shows that the document is sufficient, so it imports nothing from the project.
``SmallChecker(paths).wrong`` lists a history's anomalies, and ``check_invariants`` the violated workload
invariants. It is simple rather than fast.
"""

import json
import re
from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import msgpack

Event = dict[str, Any]
Failure = tuple[str, str, int]
"""The reason, key and revision of a rejection."""

NEVER = (0, 0, 0, 0, None)


class Space:
    """Every version of every key, as (mod, create, version, lease, value). A deletion has the value None."""

    def __init__(self, base: Event) -> None:
        self.keys: dict[str, list[tuple[int, int, int, int, str | None]]] = {
            key: [(mod, create, version, lease, value)]
            for key, (create, mod, version, lease, value) in base["items"]
        }
        self.leases: dict[int, list[tuple[int, bool]]] = {}

    def last(self, key: str, at: int) -> tuple[int, int, int, int, str | None]:
        versions = self.keys.get(key, [])
        index = bisect_right(versions, at, key=lambda version: version[0])
        return versions[index - 1] if index else NEVER

    def record(self, key: str, at: int) -> list[Any] | None:
        mod, create, version, lease, value = self.last(key, at)
        return None if value is None else [create, mod, version, lease, value]

    def within(self, start: str, end: str) -> list[str]:
        return sorted(key for key in self.keys if start <= key and (not end or key < end))

    def granted(self, lease: int, at: int) -> int:
        """Return the revision that granted a lease, or 0 if the lease does not exist at ``at``."""
        events = [(revision, exists) for revision, exists in self.leases.get(lease, []) if revision <= at]
        return events[-1][0] if events and events[-1][1] else 0

    def fold(self, revision: int, changes: list[list[Any]], made: Trial | None) -> None:
        for key, value, lease in changes:
            _mod, create, version, _lease, old = self.last(key, revision)
            if value is None and old is None:
                continue
            if old is None or (made and key in made.deleted):
                create, version = revision, 0
            self.keys.setdefault(key, []).append((revision, create, version + 1, lease, value))
        for lease, exists in made.leases.items() if made else ():
            self.leases.setdefault(lease, []).append((revision, exists))


class Trial:
    """The result of applying one offer's mutations to the key space at a revision."""

    def __init__(self, space: Space, at: int, mutations: list[Event]) -> None:
        self.space, self.at = space, at
        self.changes: dict[str, tuple[str | None, int]] = {}  # key: value, lease
        self.deleted: set[str] = set()
        self.computed: set[str] = set()
        self.leases: dict[int, bool] = {}
        self.failure = next(filter(None, map(self._apply, mutations)), None)

    def _get(self, key: str) -> tuple[str | None, int, int]:
        if key in self.changes:
            return *self.changes[key], 0
        mod, _create, _version, lease, value = self.space.last(key, self.at)
        return value, lease, 0 if value is None else mod

    def _delete(self, keys: Iterable[str]) -> None:
        for key in keys:
            if self._get(key)[0] is not None:
                self.changes[key] = None, 0
                self.deleted.add(key)

    def _exists(self, lease: int) -> bool:
        return self.leases.get(lease, bool(self.space.granted(lease, self.at)))

    def _all(self, start: str, end: str) -> list[str]:
        return [
            *self.space.within(start, end),
            *(k for k in self.changes if start <= k and (not end or k < end)),
        ]

    def _apply(self, m: Event) -> Failure | None:
        if "put" in m:
            if m.get("lease") and not self._exists(m["lease"]):
                return "lease", m["put"], self.space.granted(m["lease"], self.at)
            self.changes[m["put"]] = m["value"], m.get("lease", 0)
            self.computed.discard(m["put"])
        elif "delete" in m:
            self._delete([m["delete"]])
        elif "delete_range" in m:
            self._delete(self._all(*m["delete_range"]))
        elif "lease_grant" in m:
            if m["lease_grant"] in self.leases or self._exists(m["lease_grant"]):
                return "lease", "", self.space.granted(m["lease_grant"], self.at)
            self.leases[m["lease_grant"]] = True
        elif "lease_revoke" in m:
            if not self._exists(m["lease_revoke"]):
                return "lease", "", self.space.granted(m["lease_revoke"], self.at)
            self._delete([key for key in self._all("", "") if self._get(key)[1] == m["lease_revoke"]])
            self.leases[m["lease_revoke"]] = False
        else:
            return self._compute(m)
        return None

    def _compute(self, m: Event) -> Failure | None:
        key = m.get("adjust") or m.get("add") or m["remove"]
        value, lease, mod = self._get(key)
        if value is None:
            return "absent", key, 0
        fields = unpacked(value)
        if not isinstance(fields, dict):
            return "type", key, mod
        for name, delta in m.get("deltas", {}).items():
            fields[name] = fields.get(name, 0) + delta
            low, high = m["minimum"].get(name, -(2**63)), m["maximum"].get(name, 2**63 - 1)
            if not low <= fields[name] <= high:
                return "bounds", key, mod
        for member in m.get("members", []):
            members = fields.setdefault(m["field"], [])
            if ("add" in m) == (member in members):
                return "set", key, mod
            (members.append if "add" in m else members.remove)(member)
        self.changes[key] = msgpack.packb(fields).decode("latin-1"), lease
        self.computed.add(key)
        return None


def unpacked(value: str | None) -> Any:
    return None if value is None else msgpack.unpackb(value.encode("latin-1"), strict_map_key=False)


def failures(space: Space, at: int, offer: Event) -> Iterator[Failure]:
    """Yield every reason why an offer cannot be accepted just after revision ``at``."""
    read_at = offer.get("at", 0)
    if (offer.get("reads") or offer.get("ranges")) and read_at > at:
        yield "future", "", at
    for reason, keys in (
        ("read", offer.get("reads", [])),
        ("range", [key for start, end in offer.get("ranges", []) for key in space.within(start, end)]),
    ):
        yield from ((reason, key, mod) for key in keys if (mod := space.last(key, at)[0]) > read_at)
    for key, expected in offer.get("expect", []):
        mod = (space.record(key, at) or NEVER)[1]
        if mod != expected:
            yield "expect", key, mod
    trial = Trial(space, at, offer["mutations"])
    if trial.failure:
        yield trial.failure


class Seen:
    """The highest revision observed before a given time, by all clients or by one session."""

    def __init__(self, operations: Iterable[Event]) -> None:
        observations = []
        for o in operations:
            observations += [(m["t"], m["last"]) for m in o["messages"]]
            answer = o["answer"]
            revision = answer.get(
                "accepted", answer.get("revision", answer.get("rejected", {}).get("revision"))
            )
            if revision is not None:
                observations.append((answer["t"], revision))
        self.times: list[int] = []
        self.highest: list[int] = []
        for time, revision in sorted(observations):
            self.times.append(time)
            self.highest.append(max(revision, self.highest[-1] if self.highest else 0))

    def before(self, time: int) -> int:
        index = bisect_left(self.times, time)
        return self.highest[index - 1] if index else 0

    def first(self, revision: int) -> int:
        return self.times[bisect_left(self.highest, revision)]


class SmallChecker:
    def __init__(self, paths: Iterable[Path]) -> None:
        self.wrong: list[str] = []
        self.judged: dict[str, int] = {}
        self.base: Event = {"revision": 0, "items": []}
        self.foreign = False
        self.chains: dict[int, str] = {}
        operations: dict[tuple[str, int], Event] = {}
        for path in paths:
            for line in path.read_text("utf-8").splitlines(keepends=True):
                if line.endswith("\n"):
                    self._read(json.loads(line), operations)
        self.operations = sorted(operations.values(), key=lambda o: o["t"])
        self.offers = {o["label"]: o for o in self.operations if o["kind"] == "offer"}
        self.seen = Seen(self.operations)
        self.sessions: dict[str, Seen] = {}
        self.commits = self._history()
        self.last = max(self.commits, default=self.base["revision"])
        self.tied = {tuple(o["id"]): label for label, o in self.offers.items() if o.get("by_id")}
        self.at = {self.tied.get((c[1], c[2]), c[3]): revision for revision, c in self.commits.items()}
        self.space = Space(self.base)
        self._replay()
        later = [(o["t"], self.at[label]) for label, o in self.offers.items() if label in self.at]
        self.later = sorted(later)
        for o in self.operations:
            judge = getattr(self, "_" + o["kind"], None)
            if judge and o["answer"]:
                judge(o, o["answer"])

    def _read(self, e: Event, operations: dict[tuple[str, int], Event]) -> None:
        match e["event"]:
            case "begin":
                self.foreign |= e["foreign_any"]
            case "invoke":
                operations[e["client"], e["op"]] = {**e, "answer": {}, "messages": []}
            case "complete":
                operations[e["client"], e["op"]]["answer"] = e
            case "message":
                operations[e["client"], e["op"]]["messages"].append(e)
            case "base":
                self.base = e
            case "chain" if self.chains.setdefault(e["slot"], e["chain"]) != e["chain"]:
                self.wrong.append(f"slot {e['slot']}: the chains differ")

    def _history(self) -> dict[int, list[Any]]:
        """Check the tails, and return the commits of the unfiltered ones by revision."""
        history: dict[int, list[Any]] = {}
        ends = []
        tails = [o for o in self.operations if o["kind"] == "tail"]
        for o in tails:
            o["whole"] = not o.get("prefixes") and not o.get("keys")
            end = o["after"]
            for m in o["messages"]:
                revisions = [commit[0] for commit in m["commits"]]
                if m["first"] != end + 1 or (o["whole"] and revisions != [*range(end + 1, m["last"] + 1)]):
                    self.wrong.append(f"{o['client']}: revisions {revisions} come after {end}")
                end = m["last"]
                for commit in m["commits"] if o["whole"] else ():
                    if history.setdefault(commit[0], commit) != commit:
                        self.wrong.append(f"revision {commit[0]} differs between two tails")
            ends += [end] if o.get("final") else []
        last = max(history, default=self.base["revision"])
        if not ends or any(r not in history for r in range(self.base["revision"] + 1, last + 1)):
            raise ValueError("the tails say too little")
        if min(ends) < last:
            self.wrong.append(f"a final tail ends at {min(ends)}, the history at {last}")
        for o in tails:
            for m in o["messages"] if not o["whole"] else ():
                if m["commits"] != [*self._filtered(history, o, m)]:
                    self.wrong.append(
                        f"{o['client']}: revisions {m['first']} to {m['last']} are filtered wrongly"
                    )
        return history

    @staticmethod
    def _filtered(history: dict[int, list[Any]], o: Event, m: Event) -> Iterator[list[Any]]:
        prefixes, keys = tuple(o.get("prefixes", ())), o.get("keys", ())
        for revision in range(m["first"], m["last"] + 1):
            *head, changes, slot = history[revision]
            if changes := [
                change for change in changes if change[0].startswith(prefixes) or change[0] in keys
            ]:
                yield [*head, changes, slot]

    def _replay(self) -> None:
        ids, labels = set(), set()
        for revision in range(self.base["revision"] + 1, self.last + 1):
            _revision, client, sequence, label, changes, _slot = self.commits[revision]
            label = self.tied.get((client, sequence), label)
            offer = self.offers.get(label) if client else None
            if client and ((client, sequence) in ids or (offer and label in labels)):
                self.wrong.append(f"revision {revision}: {label!r} is there twice")
            ids.add((client, sequence))
            labels.add(label)
            trial = None
            if not client and (expired := re.fullmatch(r"lease (\d+) expired", label)):
                offer = {"mutations": [{"lease_revoke": int(expired[1])}]}
            elif not client and label in ("above the forgotten clients", "etcd"):
                offer = {"mutations": []}
            elif not client and label == "bound the history" and revision == 1:
                offer = {"mutations": [{"put": "synod/retention", "value": "{}"}]}
            if offer:
                for failure in failures(self.space, revision - 1, offer):
                    self.wrong.append(f"revision {revision}: {label!r} was accepted in spite of {failure}")
                trial = Trial(self.space, revision - 1, offer["mutations"])
                if not self._same(trial, changes):
                    self.wrong.append(
                        f"revision {revision}: {label!r} changed {changes}, not {trial.changes}"
                    )
            elif not self.foreign:
                self.wrong.append(f"revision {revision}: nobody offered {label!r}")
            self.space.fold(revision, changes, trial)

    @staticmethod
    def _same(trial: Trial, changes: list[list[Any]]) -> bool:
        got = {key: (value, lease) for key, value, lease in changes}
        return got.keys() == trial.changes.keys() and all(
            lease == got[key][1]
            and (unpacked(value) == unpacked(got[key][0]) if key in trial.computed else value == got[key][0])
            for key, (value, lease) in trial.changes.items()
        )

    def _window(self, o: Event) -> range:
        lowest = max(self.base["revision"], self.seen.before(o["t"]))
        after = bisect_right(self.later, (o["answer"]["t"], self.last + 1))
        highest = min((revision for _t, revision in self.later[after:]), default=self.last + 1) - 1
        return range(lowest, max(lowest, highest) + 1)

    def _count(self, what: str) -> None:
        self.judged[what] = self.judged.get(what, 0) + 1

    def _offer(self, o: Event, answer: Event) -> None:
        revision = self.at.get(o["label"])
        if revision and revision <= self.seen.before(o["t"]):
            self.wrong.append(f"{o['label']} is at {revision}, which had been seen before it was invoked")
        self._outcome(o, answer)
        if "accepted" in answer:
            for grant in (m for m in o["mutations"] if "lease_grant" in m):
                self._term(grant["lease_grant"], o["t"], grant["ttl_ms"])
        receipt = answer.get("rejected")
        if receipt and receipt["reason"] not in ("limit", "compacted"):
            self._count(f"rejected: {receipt['reason']}")
            if not self._is_true(o, receipt, self._window(o)):
                self.wrong.append(f"{o['label']} was rejected for no reason: {receipt}")

    def _is_true(self, o: Event, receipt: Event, window: range) -> bool:
        claim = receipt["reason"], receipt["key"], receipt["revision"]
        winner = self.commits.get(receipt["revision"])
        if winner and receipt["label"] and receipt["label"] != winner[3]:
            return False
        if claim[0] == "future":
            return bool(o["at"] > claim[2])
        first = window[0]
        if claim[0] in ("read", "range"):
            first = min(first, claim[2])  # the conflict is permanent, so it may name an earlier write
        elif claim[0] == "expect":
            first = min(first, dict(o["expect"])[claim[1]] or first)
        return any(claim in failures(self.space, at, o) for at in range(first, window[-1] + 1))

    def _outcome(self, o: Event, answer: Event) -> None:
        revision = self.at.get(o["label"])
        if "accepted" in answer and answer["accepted"] != revision:
            self.wrong.append(f"{o['label']} was accepted at {answer['accepted']}, and is at {revision}")
        if revision and ("rejected" in answer or "refused" in answer):
            self.wrong.append(f"{o['label']} had no effect, and is at {revision}")

    def _get(self, o: Event, answer: Event) -> None:
        if "records" in answer and self._is_fresh(o, answer["revision"]):
            expected = [self.space.record(key, answer["revision"]) for key in o["keys"]]
            if answer["records"] != expected:
                self.wrong.append(f"{o['client']}/{o['op']} got {answer['records']}, not {expected}")

    def _scan(self, o: Event, answer: Event) -> None:
        if "items" in answer and self._is_fresh(o, answer["revision"]):
            if o.get("reverse"):
                keys = self.space.within(answer["next"] or o["start"], o["end"])[::-1]
            else:
                keys = self.space.within(o["start"], answer["next"] or o["end"])
            records = ([key, self.space.record(key, answer["revision"])] for key in keys)
            if answer["items"] != [item for item in records if item[1]]:
                self.wrong.append(f"{o['client']}/{o['op']}: the scan at {answer['revision']} is wrong")

    def _is_fresh(self, o: Event, revision: int) -> bool:
        """Check that a read is not stale; return whether the recording covers its revision."""
        self._count("reads")
        if o["client"] not in self.sessions:
            self.sessions[o["client"]] = Seen(p for p in self.operations if p["client"] == o["client"])
        lowest = max(o.get("at_least", 0), self.sessions[o["client"]].before(o["t"]))
        if o["consistency"] == "linearizable":
            lowest = max(lowest, self.seen.before(o["t"]))
        if revision != o["at"] if o.get("at") is not None else revision < lowest:
            self.wrong.append(f"{o['client']}/{o['op']} read revision {revision}, after {lowest}")
        return bool(revision >= self.base["revision"])

    def _keep_alive(self, o: Event, answer: Event) -> None:
        if "lease_gone" in answer and all(self.space.granted(o["lease"], at) for at in self._window(o)):
            self.wrong.append(f"lease {o['lease']} is said to be gone, and is there")
        elif "ttl_ms" in answer:
            self._term(o["lease"], o["t"], answer["ttl_ms"])

    def _term(self, lease: int, invoked: int, ttl_ms: int) -> None:
        self._count("terms")
        expired = self.at.get(f"lease {lease} expired")
        if expired and self.seen.first(expired) < invoked + ttl_ms * 1_000_000:
            self.wrong.append(f"lease {lease} expired before its term of {ttl_ms} ms was over")


def check_invariants(history: Iterable[list[Any]]) -> list[str]:
    """Check the workloads' invariants after each commit of a history that starts with an empty key space."""
    space: dict[str, str] = {}
    wrong: list[str] = []
    once: set[str] = set()

    def only_once(what: str) -> bool:
        is_new = what not in once
        once.add(what)
        return is_new

    for revision, _client, _sequence, label, changes, _slot in history:
        before = dict(space)
        after = {**space, **{key: value for key, value, _lease in changes}}
        space = {key: value for key, value in after.items() if value is not None}
        done = [value for key, value, _lease in changes if key == "queue/done"]
        gone = [
            before.get(key)
            for key, value, _lease in changes
            if key.startswith("queue/item/") and value is None
        ]
        items = ("queue/item/", "queue/dead/item/")
        moved = [value for key, value, _lease in changes if key.startswith(items) and value in gone]
        rules = [sorted(done + moved) == sorted(gone)]
        for key, value, _lease in changes:
            old = before.get(key)
            if key.startswith("bank/"):
                accounts = [int(space[f"bank/{i}"]) for i in range(5)]
                rules.append(min(accounts) >= 0 and sum(accounts) == 500)
            elif key.startswith("list/"):
                element = value.removeprefix(old or "")
                rules.append(value.startswith(old or "") and element.count(",") == 1 and only_once(element))
            elif key.startswith("counter/"):
                rules.append(all(0 <= number <= 20 for number in unpacked(value).values()))
            elif key.startswith("set/"):
                members = unpacked(value)["members"]
                rules.append(len(set(members)) == len(members))
            elif key.startswith(("capacity/", "task/")):
                instance = key.split("/")[1]
                left = unpacked(space[f"capacity/{instance}"])
                tasks = [unpacked(v) for k, v in space.items() if k.startswith(f"task/{instance}/")]
                rules.append(left["cpu"] >= 0 and left["cpu"] + sum(task["cpu"] for task in tasks) == 10)
                rules.append(
                    sorted(left["ports"]) == sorted(port for task in tasks for port in task["ports"])
                )
            elif key == "guarded/by":
                rules.append(int(value) >= int(old or 0))
            elif key.startswith(items) and value is not None and value not in moved:
                rules.append(only_once(f"item {value}"))
            elif key.startswith("queue/taken/") and value is not None:
                rules.append(old is None)
            elif key == "tally/all":
                count = unpacked(value).get("count", 0)
                rules.append(count == (unpacked(old).get("count", 0) + 1 if old else 0))
            elif key == "tally/got":
                rules.append(only_once(f"got {value}"))
            elif key == "load/capacity":
                rules.append(0 <= unpacked(value)["cpu"] <= 12)
        if not all(rules):
            wrong.append(f"revision {revision} ({label}) breaks a rule of its keys: {changes}")
    return wrong
