"""Moves a pool towards its desired size: requests, drains, undrains and releases machines. PURE."""

import random
from dataclasses import replace
from math import inf

from cluster.records.pools import RESERVATIONS_MAX, Act, MachineState, Reservation
from cluster.records.shares import SERVICE
from schedulers.pools.changes import Changes
from schedulers.pools.members import Member
from schedulers.pools.outlook import Forecast, Outlook


class Resize:
    def __init__(self, forecast: Forecast, outlook: Outlook, changes: Changes, rng: random.Random) -> None:
        self._forecast, self._census, self._now = forecast, forecast.census, forecast.census.now
        self._outlook, self._pool, self._changes, self._rng = outlook, outlook.pool, changes, rng
        changes.needed, changes.desired = outlook.needed, outlook.desired
        self.wake_at = inf

    def run(self) -> None:
        lacking = self._outlook.desired - self._pool.size
        if self._undrain(lacking):  # that changes what waits: the rest is decided from the next state
            self._note_surplus(0)
            return
        self._release()
        if lacking > 0:
            self._request(lacking)
        self._drain()
        if not self._pool.is_deleted:
            self._note_reservation()

    def _numbers(self) -> str:
        outlook, record = self._outlook, self._pool.record
        if self._pool.is_deleted:
            return "the cluster no longer has this pool"
        if record.size is not None:
            return f"the size was set to {record.size} by hand, and the pool has {self._pool.size}"
        waiting = outlook.tally.waiting
        return (
            f"{waiting} task{' waits' if waiting == 1 else 's wait'}; {outlook.needed} needed,"
            f" {outlook.desired} desired (target {record.scaling.target_capacity}%,"
            f" {record.minimum} to {record.maximum}), and the pool has {self._pool.size}"
        )

    def _undrain(self, lacking: int) -> bool:
        census, changes = self._census, self._changes
        for member in sorted(self._pool.draining, key=lambda it: (-len(census.work_on(it)), it.name)):
            why = self._numbers() if lacking > 0 else self._why_needed(member)
            if why and changes.room:
                changes.move(member, MachineState.JOINED)
                changes.decide(Act.UNDRAIN, [member.name], why)
                lacking -= 1
        if len(held := self._held()) > 1 and not (self._pool.size or changes.touched):
            changes.move(held[0], MachineState.JOINED)
            changes.decide(
                Act.UNDRAIN, [held[0].name], "it takes the logs of the others, so that they can go"
            )
        return bool(changes.touched)

    def _held(self) -> list[Member]:
        """Return the empty machines whose logs have nowhere to go."""
        return [it for it in self._pool.draining if it.machine and it.machine.log_hold]

    def _why_needed(self, member: Member) -> str:
        if kept := self._census.keeps(member):
            return f"it {kept}"
        services = {SERVICE + it.task.service for it in self._census.work_on(member)}
        return "its tasks no longer fit elsewhere" if services & self._forecast.packing.stranded else ""

    def _release(self) -> None:
        changes, released = self._changes, dict[str, list[str]]()
        for member in filter(self._is_drained, self._pool.members):
            if changes.room and (loss := self._hand_over(member)) is not None:
                note = f"; logs are lost: {loss}" if loss else ""
                changes.move(member, MachineState.STOPPING, f"it was not needed{note}")
                released.setdefault(f"drained and empty{note}", []).append(member.name)
        for message, names in released.items():
            changes.decide(Act.RELEASE, names, message)

    def _is_drained(self, member: Member) -> bool:
        """An agent that dies while its logs are moved has reported all that it had."""
        census, machine, instance = self._census, member.machine, member.instance
        if machine is None or instance is None or machine.state is not MachineState.DRAINING:
            return False
        if not member.is_connected and (machine.emptied_at is None or census.keeps(member)):
            return False
        return not (census.state.live_tasks(census.cluster, instance.id) or census.open_attempts[instance.id])

    def _hand_over(self, member: Member) -> str | None:
        """Have an empty machine's logs moved. Return None until that is over; then why any were left."""
        machine, instance = member.machine, member.instance
        assert machine is not None and instance is not None
        if not instance.record.logs:
            return ""
        if machine.emptied_at is None:
            self._changes.note_empty(member)
        return machine.log_loss

    def _request(self, lacking: int) -> None:
        pool, changes, scaling = self._pool, self._changes, self._pool.record.scaling
        count = lacking
        if pool.record.follows_demand:
            wanted = (it.machine for it in pool.members if it.machine and it.machine.is_wanted)
            warm_at = (it.requested_at + scaling.instance_warmup_period for it in wanted if it.instance)
            warming = [at for at in warm_at if at > self._now]
            step = scaling.maximum_scaling_step_size - len(pool.requested) - len(warming)
            count = min(max(lacking, scaling.minimum_scaling_step_size), step)
            if count < lacking:
                self.wake_at = min([self.wake_at, *warming])
        if names := [changes.request(self._rng) for _ in range(min(count, pool.may_request, changes.room))]:
            changes.decide(Act.REQUEST, names, self._numbers())

    def _drain(self) -> None:
        """Each machine too many has a timer of its own, so a dip in demand costs only what lasted."""
        outlook, pool, changes = self._outlook, self._pool, self._changes
        away = sum(not member.is_connected for member in pool.running)
        staying = max(outlook.desired, int(len(self._held()) > 0))  # to take their logs
        times = self._note_surplus(min(pool.size - away - staying, len(outlook.removable)))
        ripe = min(changes.room, sum(since + pool.idle_s <= self._now for since in times))
        self.wake_at = min([self.wake_at, *(since + pool.idle_s for since in times[ripe:])])
        changes.status = replace(changes.status, surplus_times=times[ripe:])
        leaving = outlook.removable[:ripe]
        if unjoined := [it for it in leaving if it.is_in(MachineState.REQUESTED)]:
            for member in unjoined:
                changes.move(member, MachineState.STOPPING, "it was no longer needed before it joined")
            changes.decide(Act.RELEASE, [member.name for member in unjoined], self._numbers())
        if joined := [it for it in leaving if it.is_in(MachineState.JOINED)]:
            for member in joined:
                changes.move(member, MachineState.DRAINING, "it is not needed")
            changes.decide(Act.DRAIN, [member.name for member in joined], self._numbers())

    def _note_surplus(self, surplus: int) -> tuple[float, ...]:
        known = (min(since, self._now) for since in self._changes.status.surplus_times[: max(surplus, 0)])
        times = (*known, *[self._now] * surplus)[: max(surplus, 0)]
        self._changes.status = replace(self._changes.status, surplus_times=times)
        return times

    def _note_reservation(self) -> None:
        status = self._changes.status
        latest = Reservation(since=self._now, needed=self._outlook.needed, running=len(self._pool.running))
        before = status.reservations[-1] if status.reservations else Reservation(since=self._now)
        if replace(before, since=self._now) != latest:
            reservations = (*status.reservations, latest)[-RESERVATIONS_MAX:]
            self._changes.status = replace(status, reservations=reservations)
