"""A balancer's holds: journal records declaring that it may send requests to a target. PURE.

1. A slot is opened only for a target that is held.
2. The offer that takes a hold stands on the task's records: a balancer that lags gets none on a task that was
   asked to stop, or has ended.
3. A hold is released when HAProxy was seen with the slot closed and nothing under way.

Agents let a held task drain before they stop it, and keep its port from others (``agent.decide.traffic``).
"""

from collections.abc import Callable, Iterator, Set
from dataclasses import replace

from balancer.slots import Place
from balancer.wanted import Wanted
from cluster import keys, offers
from cluster.network.targets import Target
from cluster.records import SeenTarget, SeenTargets, TargetState
from cluster.state import ClusterState
from journal.offers import Delete, Offer, Put

OFFER_HOLDS_MAX = 50


def place_of(target: Target | SeenTarget) -> Place:
    return target.group, (target.address, target.port)


class Holds:
    """What one balancer holds, against what it should, at one revision."""

    def __init__(self, state: ClusterState, wanted: Wanted, name: str) -> None:
        self.revision = state.revision
        self._name = name
        self._records = dict(state.holds.get(name, {}))
        self._blank: dict[bytes, SeenTargets] = {}
        self._targets: dict[tuple[bytes, Place], Target] = {}
        for targets in wanted.targets.values():
            for target in targets:
                if target.leaving_since is None:
                    key = _key(target, name)
                    self._targets[key, place_of(target)] = target
                    self._blank[key] = _blank(state, target)
        self._invalid = self._blank.keys() & state.invalid.keys()
        """Its own holds that cannot be decoded. Nobody else writes them, so it replaces them."""
        self._held = {
            (key, place_of(seen)): seen for key, at in self._records.items() for seen in at.record.targets
        }
        self.held = {place for _, place in self._held}
        self.leaving = {at[1]: seen.drain_s for at, seen in self._held.items() if at not in self._targets}
        """What is held and no target any more, with its deregistration delay."""
        self.wanted = {place for _, place in self._targets} - self.leaving.keys()
        """A task at the address of one that leaves waits for that one: it must not inherit its health."""
        self.admitted = self.wanted & self.held
        """What may be opened."""

    def offers(
        self, see: Callable[[Target], SeenTarget], busy: Set[Place], source: str = ""
    ) -> Iterator[Offer]:
        """Yield what brings the journal up to date. ``busy``: where a slot is open, or has sessions."""
        seen: dict[bytes, list[SeenTarget]] = {key: [] for key in self._records}
        reads: dict[bytes, tuple[bytes, ...]] = {}
        for (key, place), target in self._targets.items():
            is_new = (key, place) not in self._held
            if place in self.wanted or not is_new:
                seen.setdefault(key, []).append(see(target))
            if is_new and target.task:
                task = (target.cluster, target.instance, target.task)
                reads[key] = (keys.task(*task), keys.status(*task))
        for (key, place), before in self._held.items():
            if (key, place) not in self._targets and place in busy:
                seen[key].append(replace(before, state=TargetState.DRAINING, reason="", description=""))
        parts = []
        for key, targets in seen.items():
            at = self._records.get(key)
            if at is None or (at.record.targets, at.record.source) != (tuple(targets), source):
                record = replace(at.record if at else self._blank[key], targets=tuple(targets), source=source)
                mutation = Put(key, record.pack()) if targets else Delete(key)
                expect = () if key in self._invalid else ((key, at.revision if at else 0),)
                parts.append(Offer((mutation,), reads=reads.get(key, ()), expect=expect, at=self.revision))
        for start in range(0, len(parts), OFFER_HOLDS_MAX):
            some = parts[start : start + OFFER_HOLDS_MAX]
            yield offers.together(*some, label=f"balancer {self._name}: {len(some)} targets")


def releases(state: ClusterState, name: str) -> Iterator[Offer]:
    """Yield what releases all holds of a balancer whose HAProxy is gone; rejected while it is alive."""
    held, process = sorted(state.holds.get(name, {})), keys.balancer_process(name)
    for start in range(0, len(held), OFFER_HOLDS_MAX):
        deletes = tuple(Delete(key) for key in held[start : start + OFFER_HOLDS_MAX])
        yield Offer(deletes, expect=((process, 0),), label=f"forget balancer {name}")


def _key(target: Target, name: str) -> bytes:
    if target.task:
        return keys.seen_targets(target.cluster, target.instance, target.task, name)
    return keys.seen_registered(target.group, name)


def _blank(state: ClusterState, target: Target) -> SeenTargets:
    view = state.task(target.cluster, target.task)
    if view is None or view.status is None:
        return SeenTargets()
    has_own_address = any(container.network_interfaces for container in view.status.containers)
    return SeenTargets(service=view.task.service, has_own_address=has_own_address)
