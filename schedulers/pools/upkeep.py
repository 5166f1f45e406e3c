"""Updates the records of a pool's machines to match their observed state. PURE."""

from dataclasses import replace
from math import inf

from cluster import keys
from cluster.pools.new_machines import sample_of
from cluster.records import InstanceStatus
from cluster.records.pools import Act, Machine, MachineState
from journal.model.witness import is_same_history, mark_of, marked_at, without_members
from journal.util.backoff import doubled_s
from schedulers.pools.changes import Changes
from schedulers.pools.members import Census, Member

BACKOFF_FIRST_S = 10.0
BACKOFF_MAX_S = 600.0
ENDED_KEEP_S = 3_600.0
ENDED_MAX = 20
REPORT_S = 60.0
"""How long the agent of an UNKNOWN machine gets to report its tasks and volumes."""
SAMPLE_KEEP_S = 86_400.0
"""Agents are upgraded: an old sample must not keep a pool from growing for ever."""


class Upkeep:
    def __init__(self, census: Census, changes: Changes) -> None:
        self._census, self._changes, self._pool, self._now = census, changes, changes.pool, census.now
        self.wake_at = inf
        self._has_given_up = False
        starts = (at.record.started_at or 0.0 for at in self._pool.view.machines.values())
        self._latest_start = max(starts, default=0.0)
        """A provider starts a few machines at a time. While it gets on, the others are not late."""

    def run(self, history: str) -> None:
        changes, pool, status = self._changes, self._pool, self._pool.status
        if not is_same_history(status.history, history):
            self._distrust(without_members(history))
            return
        if status.retry_at is not None and self._is_due(status.retry_at):
            changes.status = replace(changes.status, retry_at=None)
        if status.sample is not None and self._is_due(status.sample.taken_at + SAMPLE_KEEP_S):
            changes.status = replace(changes.status, sample=None)
        ended = [it for it in pool.members if it.machine and it.machine.has_ended]
        oldest = sorted(ended, key=lambda it: it.machine.since if it.machine else 0.0)[:-ENDED_MAX]
        for member in pool.members:
            if (machine := member.machine) is None or not changes.room:
                continue
            is_registered = (
                member.instance is not None and member.instance.status is not InstanceStatus.INACTIVE
            )
            if machine.is_missing and member.is_connected:
                changes.note_missing(member, is_missing=False)
            elif machine.state is MachineState.REQUESTED:
                self._await(member, machine)
            elif machine.state is MachineState.UNKNOWN:
                self._adopt(member, machine, is_registered)
            elif machine.is_wanted:
                self._watch(member, machine, is_registered)
            elif is_registered:  # it joined too late
                changes.deregister(member)
            elif machine.has_ended:
                is_done = pool.is_deleted and machine.instance  # else a `start` may still be under way
                if is_done or member in oldest or self._is_due(machine.since + ENDED_KEEP_S):
                    changes.forget(member)

    def _distrust(self, history: str) -> None:
        """The records are from a backup. Their machines may have got data since, or serve another journal."""
        changes, why = self._changes, "the journal was restored from a backup"
        states = MachineState.REQUESTED, MachineState.JOINED, MachineState.DRAINING
        members = [it for it in self._pool.members if it.is_in(*states)][: changes.room]
        for member in members:
            changes.move(member, MachineState.UNKNOWN, why)
        if members:
            changes.decide(Act.KEEP, [it.name for it in members], why)
        else:
            changes.status = replace(changes.status, history=history, surplus_times=())

    def _adopt(self, member: Member, machine: Machine, is_registered: bool) -> None:
        """A backup also has the leases of the agents that were connected then: those prove nothing."""
        alive = member.instance.alive if member.instance and is_registered else None
        if alive and alive.record.connected_at >= marked_at(mark_of(self._pool.status.history)):
            if self._is_due(max(alive.record.connected_at, machine.since) + REPORT_S):
                self._changes.move(member, MachineState.JOINED, error="")
                self._changes.decide(Act.JOIN, [member.name], "its agent has connected to this journal")
        elif machine.is_missing and not is_registered:
            self._changes.forget(member)

    def _is_due(self, at: float) -> bool:
        if at > self._now:
            self.wake_at = min(self.wake_at, at)
        return at <= self._now

    def _await(self, member: Member, machine: Machine) -> None:
        changes, instance, timeout_s = self._changes, member.instance, self._pool.record.join_timeout_s
        alive = instance.alive.record if instance and instance.alive else None
        is_ready = alive is not None and (not alive.trouble or alive.takes_processes)
        if instance and (is_ready or self._census.work_on(member) or self._census.keeps(member)):
            changes.move(member, MachineState.JOINED, error="")
            provider = self._pool.provider
            sample = sample_of(instance, provider, self._now) if provider else changes.status.sample
            changes.status = replace(changes.status, failures=0, retry_at=None, sample=sample)
            changes.decide(Act.JOIN, [member.name], f"joined after {self._now - machine.requested_at:.0f} s")
        elif machine.error:
            self._fail(member, f"could not be started: {machine.error}")
        elif self._is_due((machine.started_at or max(machine.requested_at, self._latest_start)) + timeout_s):
            what = "did not join" if machine.started_at else "was not started by a provider"
            self._fail(
                member, f"cannot start tasks: {alive.trouble}" if alive else f"{what} within {timeout_s:g} s"
            )

    def _fail(self, member: Member, why: str) -> None:
        """Machines that fail together are one failure."""
        changes = self._changes
        if changes.status.retry_at is None:
            failures = max(changes.status.failures, 0) + 1
            pause_s = doubled_s(BACKOFF_FIRST_S, failures - 1, BACKOFF_MAX_S)
            changes.status = replace(changes.status, failures=failures, retry_at=self._now + pause_s)
        self._give_up(member, why)

    def _give_up(self, member: Member, why: str) -> None:
        self._changes.move(member, MachineState.STOPPING, why, has_failed=True, error="")
        self._changes.decide(Act.GIVE_UP, [member.name], why)
        self._has_given_up = True

    def _watch(self, member: Member, machine: Machine, is_registered: bool) -> None:
        census, changes, instance = self._census, self._changes, member.instance
        if instance is None or not is_registered:
            is_invalid = keys.instance(census.cluster, machine.instance or "-") in census.state.invalid
            if not is_invalid and not census.data_on(machine.instance):
                changes.move(member, MachineState.STOPPING, "its instance was deregistered")
                changes.decide(Act.RELEASE, [member.name], "its instance was deregistered")
        elif machine.state is MachineState.DRAINING and instance.status is InstanceStatus.ACTIVE:
            changes.move(member, MachineState.JOINED)
            changes.decide(Act.UNDRAIN, [member.name], "an operator made its instance ACTIVE")
        elif machine.awaits_handover and not machine.is_missing:
            pass  # its logs are nowhere else
        elif self._is_due(member.lost_at) and not census.keeps(member) and self._is_to_blame(member):
            self._give_up(member, f"its agent was disconnected for {self._pool.record.join_timeout_s:g} s")

    def _is_to_blame(self, member: Member) -> bool:
        """Where no agent is connected, the network may be at fault, and tasks may be running well. Then a new
        machine has to show that first. Only if the pool has no vacancy for one does one machine make way."""
        pool = self._pool
        if self._census.reachable_since is not None or not self._census.work_on(member):
            return True
        is_trying = pool.requested or pool.status.failures or self._has_given_up
        is_stopping = any(it.is_in(MachineState.STOPPING) for it in pool.members)
        return pool.provider is not None and pool.vacancies <= 0 and not (is_trying or is_stopping)
