"""Makes a round's resource offers. PURE.

While others wait too, a turn gives a framework one slice of an instance, and its next turn adds to the same
offer. So offers are cut to fair shares by the order of turns alone.

All are made by one offer to the journal, conditional on no other having been made since: two copies of the
scheduler never offer the same ports, or more than the limits allow.

An allocator outside the round would race with it for all room that becomes free, and shares would not hold.
"""

from collections.abc import Iterator, Mapping
from dataclasses import field
from itertools import chain, groupby, islice

from cluster import offers
from cluster.containers.confinement import CONFINES
from cluster.fit.feasible import Need, allowance
from cluster.offers.resource_offers import LIFETIME_S, make_offer
from cluster.offers.shares import exclusively
from cluster.records.frameworks import FRAMEWORK
from cluster.records.shares import TASKS, Amounts, Hold
from cluster.state import ClusterState, InstanceView
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.job.appetite import GPU, PACE_S, SMALLEST, claim_of, covers, free_room
from schedulers.job.frameworks import FrameworkDraft
from schedulers.job.ledger import Ledger
from schedulers.job.pending import Source

OFFERS_MAX = 32
"""Made in one round. They fail together if one instance has been filled meanwhile."""
SLICES = 64
"""A slice is this part of the cluster, or one task if that is more."""
PORTS = range(31_000, 32_001)
PORTS_PART = 0.75
"""Of the ports that are left, unless no other offer of the instance can follow."""


@dataclass(slots=True)
class _Planned:
    draft: FrameworkDraft
    instance: str
    room: dict[str, int] = field(default_factory=dict)
    preempts: bool = False


class Offering(Source):
    def __init__(self, state: ClusterState, ledger: Ledger, now: float, most: int) -> None:
        super().__init__()
        self._state, self._ledger, self._cluster, self._now = state, ledger, ledger.cluster, now
        self._most = most
        self._planned: dict[str, dict[str, _Planned]] = {}
        """By framework and instance."""
        self._choices: dict[str, Iterator[str]] = {}
        self._filling: dict[str, _Planned] = {}
        self.instances: set[str] = set()

    def is_full(self) -> bool:
        return sum(map(len, self._planned.values())) >= self._most

    def planned_for(self, draft: FrameworkDraft) -> list[Amounts]:
        return [it.room for it in self._planned.get(draft.id, {}).values()]

    def has_turns(self, draft: FrameworkDraft, *, fits: bool) -> bool:
        """Say whether it may get one more offer, which ``fits`` its last task or not."""
        return len(self._planned.get(draft.id, ())) < max(draft.paced, draft.eager if fits else 0)

    def convert(self, draft: FrameworkDraft, instance: str, hold: Hold) -> None:
        """Offer the room of a hold, which is released into this offer."""
        self._give(draft, instance, hold.amounts).preempts = hold.preempts

    def take_turn(self, draft: FrameworkDraft, *, is_unopposed: bool) -> bool:
        """Give a framework a slice, or all of an instance. False: there is nothing for it."""
        draft.appetite.unfilter(self._now)
        filling = self._filling.get(draft.id)
        instance = filling.instance if filling and self._room(draft, filling.instance) else None
        if instance is None and not self.is_full() and self._has_quota(draft):
            if draft.id not in self._choices:
                self._choices[draft.id] = self._choose(draft)
            instance = next(self._choices[draft.id], None)
        if instance is not None:
            self.give(draft, instance, is_unopposed=is_unopposed)
        return instance is not None

    def give(self, draft: FrameworkDraft, instance: str, *, is_unopposed: bool) -> None:
        room = self._room(draft, instance)
        # One that has declined may need more than a slice, and one that has a filter has refused so little.
        if not is_unopposed and draft.appetite.wanting_since is not None:
            piece = self._slice(draft, room)
            rest = {name: value - piece[name] for name, value in room.items()}
            is_new = instance not in self._planned.get(draft.id, ())
            is_refused = is_new and draft.filtered_until(instance, piece, self._now)
            room = piece if covers(rest, SMALLEST.numbers()) and not is_refused else room
        self._give(draft, instance, room)

    def would_take(self, draft: FrameworkDraft, view: InstanceView | None) -> dict[str, int]:
        """Return what it could be offered of an instance that looked like this."""
        if (quota := self._ledger.state.quota(self._cluster, draft.team)) and quota.record.left(TASKS) < 1:
            return {}
        room = self._within_quota(draft, self._wanted(draft, view))
        return {} if view is None or draft.filtered_until(view.id, room, self._now) else room

    def _give(self, draft: FrameworkDraft, instance: str, room: Amounts) -> _Planned:
        planned = self._planned.setdefault(draft.id, {}).setdefault(instance, _Planned(draft, instance))
        if planned.room:
            self._ledger.offer(instance, draft.team, claim_of(planned.room), -1)
        planned.room = {
            name: planned.room.get(name, 0) + room.get(name, 0) for name in {*room, *planned.room}
        }
        self._ledger.offer(instance, draft.team, claim_of(planned.room))
        self._filling[draft.id] = planned
        self.instances.add(instance)
        return planned

    # -- choosing -------------------------------------------------------------------------

    def _choose(self, draft: FrameworkDraft) -> Iterator[str]:
        """Yield instances to offer: first those that no other framework gets in this round."""
        appetite, shared = draft.appetite, []
        # At the pace the small ones go first, or they would wait for ever behind an idle framework's others.
        lines = (appetite.unseen, appetite.small) if draft.eager else (appetite.small, appetite.unseen)
        for line in lines:
            for instance in _leading(line):
                if not self.has_turns(draft, fits=line is appetite.unseen):
                    break
                if self._is_worth_a_look(draft, instance, is_unseen=line is appetite.unseen):
                    if instance in self.instances:
                        shared.append(instance)
                    elif self._may_offer(draft, instance):
                        yield instance
        yield from (it for it in shared if self._may_offer(draft, it))

    def _is_worth_a_look(self, draft: FrameworkDraft, instance: str, *, is_unseen: bool) -> bool:
        """Go by the stored state, since this round's plans may come to nothing; sort out what is not."""
        appetite, room = draft.appetite, self._wanted(draft, self._state.instance(self._cluster, instance))
        if not room:
            appetite.forget(instance)
        elif until := draft.filtered_until(instance, room, self._now):
            appetite.await_filter(instance, until)
        elif draft.filtered_until(instance, self._within_quota(draft, room) or room, self._now):
            appetite.forget(instance)  # more quota would end that, so it is looked at again, at the pace
            appetite.await_filter(instance, self._now + PACE_S)
        elif is_unseen and draft.eager and not covers(room, appetite.task):
            appetite.forget(instance)
            appetite.small[instance] = None
        else:
            return True
        return False

    def _may_offer(self, draft: FrameworkDraft, instance: str) -> bool:
        room = self.would_take(draft, self._ledger.state.instance(self._cluster, instance))
        return bool(room) and self.has_turns(draft, fits=covers(room, draft.appetite.task))

    def _has_quota(self, draft: FrameworkDraft) -> bool:
        """Spares a look at every instance while its team is at its maximum."""
        least = SMALLEST if draft.paced else claim_of(draft.appetite.task)
        return allowance(self._ledger.state, self._cluster, Need(claim=least, team=draft.team)) > 0

    def _room(self, draft: FrameworkDraft, instance: str) -> dict[str, int]:
        view = self._ledger.state.instance(self._cluster, instance)
        return self._within_quota(draft, self._wanted(draft, view))

    def _wanted(self, draft: FrameworkDraft, view: InstanceView | None) -> dict[str, int]:
        if view is None or (draft.framework.confined and CONFINES not in view.attributes):
            return {}
        return {
            name: value
            for name, value in free_room(view).items()
            if name != GPU or draft.framework.wants_gpus
        }

    def _within_quota(self, draft: FrameworkDraft, room: dict[str, int]) -> dict[str, int]:
        if not draft.team or not room:
            return room
        at = self._ledger.state.quota(self._cluster, draft.team)
        if at is None or draft.team not in self._state.shares(self._cluster):
            return {}
        room = {name: max(0, min(value, at.record.left(name))) for name, value in room.items()}
        return room if covers(room, SMALLEST.numbers()) else {}

    def _slice(self, draft: FrameworkDraft, room: Amounts) -> dict[str, int]:
        """Return room for whole tasks like its last, and as large a part of every other resource."""
        total, task = self._ledger.standing(draft.team).total, draft.appetite.next_task.numbers()
        part = max(value / total.get(name, value) for name, value in task.items())
        tasks = max(1, int(1 / (SLICES * part)))
        sizes = {
            name: max(tasks * task.get(name, 0), round(tasks * part * total.get(name, 0))) for name in room
        }
        return {name: min(value, max(1, sizes[name])) for name, value in room.items()}

    # -- offering -------------------------------------------------------------------------

    def finish(self) -> Offer | None:
        if not self._planned:
            return None
        taken: dict[str, set[int]] = {}
        for planned in (it for of in self._planned.values() for it in of.values()):
            draft, instance, claim = planned.draft, planned.instance, claim_of(planned.room)
            if instance not in taken:
                taken[instance] = self._taken_ports(instance)
            hold = Hold(
                claimant=FRAMEWORK + draft.id,
                team=draft.team,
                cpu=claim.cpu,
                memory=claim.memory,
                resources=claim.resources,
                preempts=planned.preempts,
                taken_at=self._now,
                held_until=self._now + LIFETIME_S,
                port_ranges=self._ports(planned, taken[instance]),
            )
            name = f"{self._ledger.rng.getrandbits(64):016x}"
            self.add(make_offer(self._cluster, instance, name, hold, at=self._state.revision))
            self.add(Offer((), expect=draft.condition))
        label = "offer room to " + ", ".join(FRAMEWORK + it for it in self._planned)
        alone = exclusively(self._cluster, "offers", at=self._state.revision)
        return offers.together(*self.parts, alone, label=label)

    def _taken_ports(self, instance: str) -> set[int]:
        view = self._ledger.state.instance(self._cluster, instance)
        holds = self._state.holds_on(self._cluster, instance)
        assert view is not None and view.capacity is not None
        offered = (range(first, last + 1) for at in holds.values() for first, last in at.record.port_ranges)
        return {*view.capacity.record.ports, *view.capacity.record.ports_udp, *chain(*offered)}

    def _ports(self, planned: _Planned, taken: set[int]) -> tuple[tuple[int, ...], ...]:
        """Return ranges of free ports, and add them to ``taken``."""
        view = self._state.instance(self._cluster, planned.instance)
        free = [port for port in PORTS if port not in taken]
        assert view is not None
        if planned.room["cpu"] < view.record.cpu:
            del free[max(1, int(len(free) * PORTS_PART)) :]
        taken.update(free)
        runs = ([port for _, port in run] for _, run in groupby(enumerate(free), lambda it: it[1] - it[0]))
        return tuple((run[0], run[-1]) for run in runs)


def _leading(line: Mapping[str, None]) -> Iterator[str]:
    """Yield the keys of a line while some are taken out of it, at a cost that goes with how many are used."""
    kept: set[str] = set()
    while batch := list(islice((it for it in line if it not in kept), max(32, len(kept)))):
        for instance in batch:
            yield instance
            if instance in line:
                kept.add(instance)
