"""Pending events for each framework's subscription stream. PURE.

A commit only marks what it touched. Events are made from the state when the stream asks for them, so a slow
reader costs no memory for offers and updates. A simulation needs no HTTP::

    outbox = outboxes.open(state, framework, stream)
    outboxes.touched(state, commit)  # after each commit
    events, chores = outbox.take(state, now)
"""

import json
import math
from collections import OrderedDict, deque
from collections.abc import Iterable
from itertools import islice
from typing import NamedTuple

from cluster import keys
from cluster.kinds import Kind, digest
from cluster.offers import frameworks
from cluster.records.frameworks import Framework, LaunchedExecutor
from cluster.state import ClusterState
from journal.commits import Commit
from journal.offers import Offer
from synod.api.mesos import updates
from synod.api.mesos.resources import held, offer_of
from synod.api.mesos.wire import Json, dumps, event, value_of

REPEAT_S = 10.0
"""After this long an update that was not acknowledged is sent again."""
BURST_MAX = 200
"""Offers, tasks or replies that one ``take`` looks at."""
REPLIES_BYTES_MAX = 32 * 1024 * 1024
"""Replies to calls that may wait for a reader. Past it the stream is closed."""
FAILED_OVER = "Framework failed over"


class Taken(NamedTuple):
    events: list[Json]
    chores: list[Offer]
    """To commit once the events are sent. A rejected one needs no retry."""


class _Sent(NamedTuple):
    update: Json
    revision: int
    """Of the ``LaunchedTask``: an acknowledgement changes it."""
    repeat_at: float


class Outbox:
    """Of one subscription."""

    def __init__(self, cluster: str, framework: str, stream: str) -> None:
        self.cluster, self.framework, self.stream = cluster, framework, stream
        self.is_over = False
        """Whether nothing more will be sent."""
        self.offered: set[str] = set()
        self.tasks: dict[str, str] = {}
        """Each task's own id, by the last name in the key of its ``LaunchedTask``."""
        self.executors: dict[str, LaunchedExecutor] = {}
        """By their task, until FAILURE is sent."""
        self._marked: dict[Kind, dict[str, None]] = {kind: {} for kind in _MARKED}
        self._sent: OrderedDict[str, _Sent] = OrderedDict()
        self._replies: deque[str] = deque()
        self._replies_bytes = 0
        self._passed_on: dict[bytes, None] = {}
        self._lost_agents: set[str] = set()
        self._executors_on: dict[str, dict[str, str]] = {}

    def mark(self, kind: Kind, name: str) -> None:
        self._marked[kind][name] = None

    def add_executor(self, executor: LaunchedExecutor) -> None:
        self.executors[executor.task] = executor
        self._executors_on.setdefault(executor.instance, {})[executor.task] = executor.executor_id
        self.mark(Kind.LAUNCHED_EXECUTOR, executor.task)

    def deleted(self, key: bytes) -> None:
        self._passed_on.pop(key, None)

    def reply(self, events: Iterable[Json]) -> None:
        """Queue events that are sent once."""
        for text in map(dumps, events):
            self._replies.append(text)
            self._replies_bytes += len(text)
        if self._replies_bytes > REPLIES_BYTES_MAX:
            self._replies.clear()
            self.is_over = True

    @property
    def wake_at(self) -> float:
        """When ``take`` has something to do, unless a commit comes first."""
        if self._replies or any(self._marked.values()):
            return -math.inf
        return next((sent.repeat_at for sent in self._sent.values()), math.inf)

    def take(self, state: ClusterState, now: float) -> Taken:
        taken = Taken([], [])
        at = frameworks.framework_of(state, self.cluster, self.framework)
        subscription = frameworks.subscription_of(state, self.cluster, self.framework)
        self._pop(Kind.SUBSCRIPTION)
        if at is None or subscription is None or subscription.record.stream != self.stream:
            if subscription is not None and not self.is_over:
                taken.events.append(event("ERROR", message=FAILED_OVER))
            self.is_over = True
        if at is None or self.is_over:
            return taken
        if self._pop(Kind.FRAMEWORK_NOTICE):
            self._notices(state, taken)
        for _ in range(min(BURST_MAX, len(self._replies))):
            self._replies_bytes -= len(self._replies[0])
            self._reply(state, at.record, json.loads(self._replies.popleft()), now, taken)
        if not self._replies:  # or a task's refusal could follow an update of the next one with its id
            self._updates(state, at.record, now, taken)
            for task in self._pop(Kind.LAUNCHED_EXECUTOR):
                self._executor(state, task, taken)
        self._offers(state, at.record, taken)
        return taken

    def _pop(self, kind: Kind) -> list[str]:
        names = list(islice(self._marked[kind], BURST_MAX))
        for name in names:
            del self._marked[kind][name]
        return names

    def _is_new(self, key: bytes, taken: Taken) -> bool:
        """Have a record deleted that is passed on now. False if it was passed on before."""
        is_new = key not in self._passed_on
        self._passed_on[key] = None
        taken.chores.append(frameworks.passed_on(key))
        return is_new

    def _notices(self, state: ClusterState, taken: Taken) -> None:
        for number, at in state.records(Kind.FRAMEWORK_NOTICE, self.cluster, self.framework).items():
            if self._is_new(Kind.FRAMEWORK_NOTICE.key(self.cluster, self.framework, number), taken):
                self.reply(map(json.loads, at.record.events))

    def _offers(self, state: ClusterState, framework: Framework, taken: Taken) -> None:
        offers = []
        for offer_id in self._pop(Kind.HOLD):
            offer = held(state, self.cluster, self.framework, offer_id)
            view = state.instance(self.cluster, offer.instance) if offer else None
            if offer and view and offer_id not in self.offered:
                self.offered.add(offer_id)
                executors = list(self._executors_on.get(view.id, {}).values())
                offers.append(offer_of(view, offer, self.framework, framework.role, executors))
            elif offer is None and offer_id in self.offered:
                self.offered.remove(offer_id)
                taken.events.append(event("RESCIND", offer_id=value_of(offer_id)))
        if offers:
            taken.events.append(event("OFFERS", offers=offers))

    def _reply(
        self, state: ClusterState, framework: Framework, reply: Json, now: float, taken: Taken
    ) -> None:
        """An answer to RECONCILE may have aged on its way, so it is given again, as this stream has it."""
        status = reply.get("update", {}).get("status", {})
        if status.get("reason") != updates.RECONCILIATION:
            taken.events.append(reply)
            return
        task_id = status["task_id"]["value"]
        if at := frameworks.launched_task(state, self.cluster, self.framework, task_id):
            self._update(state, framework, digest(task_id), now, taken)
            if sent := self._sent.get(digest(task_id)):  # it is repeated, even if a newer one is due
                status = sent.update["update"]["status"]
            else:
                status = updates.latest(state, self.cluster, framework, at.record)
            taken.events.append(updates.as_reconciled(status, now))
        elif status["message"] == updates.UNKNOWN:  # otherwise its end has been acknowledged since
            taken.events.append(reply)

    def _update(self, state: ClusterState, framework: Framework, name: str, now: float, taken: Taken) -> None:
        """Send the update of a task that is due, unless one awaits its acknowledgement."""
        at = state.records(Kind.LAUNCHED_TASK, self.cluster, self.framework).get(name)
        if at and (sent := self._sent.get(name)) and sent.revision == at.revision:
            return
        self._sent.pop(name, None)
        if at is None or (update := updates.due(state, self.cluster, framework, at.record)) is None:
            return
        taken.events.append(event("UPDATE", status={"timestamp": now, **update.status}))
        self._sent[name] = _Sent(taken.events[-1], at.revision, now + REPEAT_S)
        agent = at.record.instance
        if update.status.get("reason") == updates.AGENT_REMOVED and agent not in self._lost_agents:
            self._lost_agents.add(agent)
            taken.events.append(event("FAILURE", agent_id=value_of(agent)))

    def _updates(self, state: ClusterState, framework: Framework, now: float, taken: Taken) -> None:
        launched = state.records(Kind.LAUNCHED_TASK, self.cluster, self.framework)
        for name in self._pop(Kind.LAUNCHED_TASK):
            self._update(state, framework, name, now, taken)
        for name, sent in list(islice(self._sent.items(), BURST_MAX)):
            if sent.repeat_at > now:
                break
            del self._sent[name]
            if (at := launched.get(name)) and at.revision == sent.revision:
                taken.events.append(sent.update)
                self._sent[name] = sent._replace(repeat_at=now + REPEAT_S)

    def _executor(self, state: ClusterState, task: str, taken: Taken) -> None:
        if (executor := self.executors.get(task)) is None:
            return
        where, view = (self.cluster, executor.instance, task), state.task(self.cluster, task)
        ids = {"agent_id": value_of(executor.instance), "executor_id": value_of(executor.executor_id)}
        for number, message in state.records(Kind.EXECUTOR_EVENT, *where).items():
            if self._is_new(Kind.EXECUTOR_EVENT.key(*where, number), taken):
                taken.events.append(event("MESSAGE", **ids, data=message.record.data))
        if not updates.has_ended(view):
            return
        code = view.status.exit_code if view and view.status else None
        taken.events.append(event("FAILURE", **ids, **({} if code is None else {"status": code << 8})))
        del self.executors[task], self._executors_on[executor.instance][task]
        at = frameworks.launched_executor(
            state, self.cluster, self.framework, executor.instance, executor.executor_id
        )
        if at and at.record.task == task:
            taken.chores.append(frameworks.forget_executor(self.cluster, self.framework, at))


_MARKED = (Kind.SUBSCRIPTION, Kind.FRAMEWORK_NOTICE, Kind.HOLD, Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR)


class Outboxes:
    """Those of one process. The work for a commit depends only on what it has changed."""

    def __init__(self, cluster: str) -> None:
        self._cluster, self._prefix = cluster, f"cluster/{cluster}/".encode()
        self._open: dict[str, Outbox] = {}
        self._tasks: dict[str, tuple[Outbox, Kind, str]] = {}
        """By a task's own id: what to mark."""
        self._holds: dict[str, Outbox] = {}

    def get(self, framework: str) -> Outbox | None:
        return self._open.get(framework)

    def open(self, state: ClusterState, framework: str, stream: str) -> Outbox:
        """Begin with everything that is outstanding, from a state that has the subscription."""
        outbox = Outbox(self._cluster, framework, stream)
        subscription = frameworks.subscription_of(state, self._cluster, framework)
        if subscription and subscription.record.stream == stream:
            self._open[framework] = outbox
            self._load(state, outbox)
        outbox.mark(Kind.SUBSCRIPTION, "")
        return outbox

    def close(self, outbox: Outbox) -> None:
        if self._open.get(outbox.framework) is outbox:
            del self._open[outbox.framework]
        self._tasks = {task: entry for task, entry in self._tasks.items() if entry[0] is not outbox}
        self._holds = {name: owner for name, owner in self._holds.items() if owner is not outbox}

    def touched(self, state: ClusterState, commit: Commit | None) -> set[Outbox]:
        """Note a commit that the state has just folded (None: a snapshot), and return whom it concerns."""
        if commit is None:
            for outbox in self._open.values():
                self._load(state, outbox)
            return set(self._open.values())
        found = set()
        for change in commit.changes if self._open else ():
            parsed = keys.parse(change.key) if change.key.startswith(self._prefix) else None
            if parsed and (concerned := self._note(state, parsed, commit.label.endswith(frameworks.ANSWER))):
                found.add(concerned)
                if change.value is None:
                    concerned.deleted(change.key)
        return found

    def _note(self, state: ClusterState, key: keys.Parsed, is_answer: bool) -> Outbox | None:
        if key.kind in (Kind.TASK, Kind.STATUS, Kind.EXECUTOR_EVENT) and (entry := self._tasks.get(key.task)):
            entry[0].mark(*entry[1:])
            if entry[1] is Kind.LAUNCHED_EXECUTOR and key.task not in entry[0].executors:
                del self._tasks[key.task]
            return entry[0]
        if key.kind is Kind.HOLD:
            return self._note_hold(state, key.instance, key.name, is_answer)
        if (outbox := self._open.get(key.framework)) is None:
            return None
        if key.kind in (Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR):
            self._note_launched(state, outbox, key.kind, key.name)
        elif key.kind in (Kind.SUBSCRIPTION, Kind.FRAMEWORK_NOTICE):
            outbox.mark(key.kind, "")
        return outbox

    def _note_hold(self, state: ClusterState, instance: str, name: str, is_answer: bool) -> Outbox | None:
        offer_id, at = f"{instance}.{name}", state.holds_on(self._cluster, instance).get(name)
        outbox = self._holds.pop(offer_id, None)
        if at:
            if outbox := self._open.get(at.record.offered_to):
                self._holds[offer_id] = outbox
        elif outbox and is_answer:
            outbox.offered.discard(offer_id)
        if outbox:
            outbox.mark(Kind.HOLD, offer_id)
        return outbox

    def _note_launched(self, state: ClusterState, outbox: Outbox, kind: Kind, name: str) -> None:
        at = state.records(kind, self._cluster, outbox.framework).get(name)
        if kind is Kind.LAUNCHED_TASK:
            self._tasks.pop(outbox.tasks.pop(name, ""), None)
            outbox.mark(kind, name)
            if at:
                outbox.tasks[name] = at.record.task
                self._tasks[at.record.task] = outbox, kind, name
        elif at:
            outbox.add_executor(at.record)
            self._tasks[at.record.task] = outbox, kind, at.record.task

    def _load(self, state: ClusterState, outbox: Outbox) -> None:
        outbox.mark(Kind.SUBSCRIPTION, "")
        outbox.mark(Kind.FRAMEWORK_NOTICE, "")
        for kind in (Kind.LAUNCHED_TASK, Kind.LAUNCHED_EXECUTOR):
            known = list(outbox.tasks) if kind is Kind.LAUNCHED_TASK else []
            for name in (*known, *state.records(kind, self._cluster, outbox.framework)):
                self._note_launched(state, outbox, kind, name)
        for task in outbox.executors:
            outbox.mark(Kind.LAUNCHED_EXECUTOR, task)
        for offer_id in sorted(outbox.offered):
            outbox.mark(Kind.HOLD, offer_id)
        for instance, name in state.resource_offers(self._cluster).get(outbox.framework, ()):
            self._note_hold(state, instance, name, is_answer=False)
