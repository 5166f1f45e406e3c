"""Collects the planned changes to a pool, and builds the offer. PURE."""

import random
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from cluster import keys, offers
from cluster.kinds import Kind
from cluster.offers.common import delete_if, put_if
from cluster.offers.pools import change_machine
from cluster.records import InstanceStatus
from cluster.records.pools import DECISIONS_MAX, Act, Machine, MachineState, PoolDecision
from journal.offers import Offer, prefix_range
from schedulers.pools.members import Census, Member, Pool

MACHINES_PER_OFFER_MAX = 50
"""The journal limits an offer's operations. The rest follows in the next one."""


class Changes:
    """Of one pool."""

    def __init__(self, census: Census, pool: Pool) -> None:
        self._census, self._cluster, self.pool = census, census.cluster, pool
        self.status = pool.status
        self.parts: list[Offer] = []
        self.touched: set[str] = set()
        """The names of the machines that change."""
        self.did: list[str] = []
        latest = pool.status.reservations[-1].needed if pool.status.reservations else 0
        self.needed, self.desired = latest, pool.status.decisions[-1].desired if pool.status.decisions else 0
        """What its decisions report."""

    @property
    def room(self) -> int:
        return MACHINES_PER_OFFER_MAX - len(self.touched)

    def decide(self, act: Act, machines: Sequence[str], message: str) -> None:
        earlier = self.status.decisions
        decision = PoolDecision(
            number=earlier[-1].number + 1 if earlier else 1,
            decided_at=self._census.now,
            act=act,
            machines=tuple(machines),
            message=message,
            size=self.pool.size,
            needed=self.needed,
            desired=self.desired,
        )
        self.status = replace(self.status, decisions=(*earlier, decision))
        self.did.append(f"{act.lower().replace('_', ' ')} {len(machines)}")

    def request(self, rng: random.Random) -> str:
        """Return the new machine's name, which is fit for a host."""
        stem = re.sub(r"[^a-z0-9]+", "-", self.pool.name.lower())[:40].strip("-") or "machine"
        name = f"{stem}-{rng.getrandbits(40):010x}"
        self.add(name, MachineState.REQUESTED)
        return name

    def add(self, name: str, state: MachineState, reason: str = "") -> None:
        now = self._census.now
        machine = Machine(name=name, state=state, reason=reason, requested_at=now, since=now)
        self.parts.append(put_if(Kind.MACHINE.key(self._cluster, self.pool.name, name), 0, machine))
        self.touched.add(name)

    def note_missing(self, member: Member, is_missing: bool) -> None:
        self._note(member, is_missing=is_missing)

    def note_empty(self, member: Member) -> None:
        self._note(member, emptied_at=self._census.now)

    def _note(self, member: Member, **fields: Any) -> None:
        at = self.pool.view.machines[member.name]
        changed = replace(at.record, **fields)
        self.parts.append(change_machine(self._cluster, self.pool.name, at, changed))
        self.touched.add(member.name)

    def move(self, member: Member, state: MachineState, reason: str = "", **fields: Any) -> None:
        """Give a machine another state, and its instance the status that goes with it."""
        at, instance = self.pool.view.machines[member.name], member.instance
        fields |= {"emptied_at": None, "log_loss": None, "log_hold": ""}
        fields |= {"instance": instance.id} if instance else {}
        if member.is_in(MachineState.DRAINING) and state is MachineState.JOINED:
            fields["undrained"] = at.record.undrained + 1
        changed = replace(at.record, state=state, since=self._census.now, reason=reason, **fields)
        self.parts.append(change_machine(self._cluster, self.pool.name, at, changed))
        if state is MachineState.STOPPING:
            self.deregister(member)
        elif state is MachineState.DRAINING:
            self._set_status(member, InstanceStatus.DRAINING, is_as_seen=True)
        elif member.is_in(MachineState.DRAINING) and instance and instance.status is InstanceStatus.DRAINING:
            self._set_status(member, InstanceStatus.ACTIVE, is_as_seen=False)
        self.touched.add(member.name)

    def deregister(self, member: Member) -> None:
        """Of this and a placement on the machine, or a volume's arrival, only the first is accepted."""
        cluster, at = self._cluster, self._census.state.revision
        self.touched.add(member.name)
        if member.instance is None:
            self.parts.append(offers.nobody_registered(cluster, at))
            return
        self._set_status(member, InstanceStatus.INACTIVE, is_as_seen=True)
        reads = keys.inventory(cluster, member.instance.id), keys.alive(cluster, member.instance.id)
        self.parts.append(Offer((), reads=reads, ranges=(prefix_range(Kind.VOLUME.key(cluster)),), at=at))

    def _set_status(self, member: Member, status: InstanceStatus, *, is_as_seen: bool) -> None:
        """``is_as_seen``: only if no task was placed there or changed meanwhile."""
        view = member.instance
        assert view is not None and view.registration is not None
        if view.status is not status:
            where = self._cluster, view.id
            self.parts.append(
                offers.set_instance_status(*where, view.record, view.registration.revision, status)
            )
        if is_as_seen:
            tasks = prefix_range(keys.tasks_of(self._cluster, view.id))
            self.parts.append(Offer((), ranges=(tasks,), at=self._census.state.revision))

    def forget(self, member: Member) -> None:
        key = Kind.MACHINE.key(self._cluster, self.pool.name, member.name)
        self.parts.append(delete_if(key, self.pool.view.machines[member.name].revision))
        self.touched.add(member.name)

    @property
    def is_over(self) -> bool:
        """Say whether nothing is left of a deleted pool but its status."""
        view = self.pool.view
        return self.pool.is_deleted and view.observed is not None and not (view.machines or self.parts)

    @property
    def is_empty(self) -> bool:
        return not self.parts and self.status == self.pool.status and not self.is_over

    def offers(self) -> Iterator[Offer]:
        view, key = self.pool.view, Kind.POOL_STATUS.key(self._cluster, self.pool.name)
        revision = view.observed.revision if view.observed else 0
        if self.is_empty:
            yield Offer((), expect=((key, revision),))
        elif self.is_over:
            yield delete_if(key, revision)
        else:
            kept = max(DECISIONS_MAX, len(self.did))
            yield put_if(key, revision, replace(self.status, decisions=self.status.decisions[-kept:]))
            read = Kind.POOL.key(view.name), keys.cluster(self._cluster)
            yield Offer((), reads=read, at=self._census.state.revision)
        yield from self.parts


def offer_of(every: Sequence[Changes]) -> Offer | None:
    """Return one offer, which is conditional on the status of every pool of the cluster: the same task must
    not make one copy of the scheduler grow one pool, and another copy the next."""
    if all(changes.is_empty for changes in every):
        return None
    did = (f"pool {it.pool.name}: {', '.join(it.did) or 'update'}" for it in every if not it.is_empty)
    return offers.together(*(part for changes in every for part in changes.offers()), label="; ".join(did))
