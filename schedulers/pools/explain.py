"""Explains to users why a pool has its size, and why each machine is kept. PURE.

This is computed when asked and never stored.
"""

from collections.abc import Iterator

from cluster.pools.providers import providers_of
from cluster.records import InstanceStatus
from cluster.records.pools import MachineState
from journal.util.text import counted
from schedulers.pools.members import Census, Member
from schedulers.pools.outlook import Outlook


def obstacles(census: Census, outlook: Outlook) -> Iterator[str]:
    """Yield what keeps a pool from being as large as it needs to be, or would."""
    pool, record, status = outlook.pool, outlook.pool.record, outlook.pool.status
    wanted = (it for it in pool.members if it.machine and it.machine.is_wanted)
    unused = (it for it in wanted if pool.size > pool.ceiling or not (it.is_connected or it in pool.running))
    if kept := sum(bool(census.keeps(it) or (it.machine and it.machine.log_hold)) for it in unused):
        command = f"synod pool release {pool.name} MACHINE"
        yield f"it keeps {counted(kept, 'machine')} only for what would be lost: see `{command}`"
    if pool.is_deleted:
        yield "the cluster no longer has this pool: its machines go once they are empty"
        return
    providers = providers_of(census.state, census.cluster, pool.name)
    yield from sorted({f"its provider fails: {it.error}" for it in providers if it.error})
    if not providers:
        yield f"no scheduler has a provider for it: `synod scheduler --provider {pool.name}=PROGRAM`"
    if status.failures:
        wait = (
            f"; the next attempt is in {max(0.0, status.retry_at - census.now):.0f} s"
            if status.retry_at
            else ""
        )
        yield f"machines failed to start or join {counted(status.failures, 'time')} in a row{wait}"
    most = pool.provider.machines_max if pool.provider else None
    if max(outlook.needed, outlook.desired) > pool.size:
        if most is not None and most < min(pool.ceiling, max(outlook.needed, outlook.desired)):
            yield f"its provider starts at most {counted(most, 'machine')}"
        elif outlook.needed > pool.ceiling:
            what = "its maximum is" if record.size is None else "its size was set to"
            yield f"it needs {counted(outlook.needed, 'machine')}, and {what} {pool.ceiling}"
        elif pool.vacancies <= 0:
            yield "machines that are lost, draining or stopping count against its maximum"
        elif record.size is None and not record.follows_demand:
            yield f"managed scaling is disabled: `synod pool scale {pool.name} auto`"


def why_there(census: Census, outlook: Outlook, member: Member) -> str:
    """Return why a machine is in its state, or stays."""
    machine, instance = member.machine, member.instance
    if machine is not None and not machine.is_wanted:
        return machine.reason + (f"; its provider cannot stop it: {machine.error}" if machine.error else "")
    if machine is not None and machine.state is MachineState.REQUESTED:
        return "its agent has not joined yet" if machine.started_at else "its provider has not started it yet"
    missing = "; its provider does not list it" if machine and machine.is_missing else ""
    if machine is not None and machine.state is MachineState.UNKNOWN:
        return f"{machine.reason}: it is kept until its agent has reported what it holds{missing}"
    if instance is None or instance.status is InstanceStatus.INACTIVE:
        data = census.data_on(machine.instance) if machine else ""
        return "its instance was deregistered" + (f", but it {data}" if data else "") + missing
    if machine and machine.emptied_at is not None and not machine.is_missing and not census.keeps(member):
        if not instance.connected:
            return "its agent is disconnected, but it may hold logs that were not moved"
        if machine.log_hold:
            return f"it stays until its logs expire or can be moved: {machine.log_hold}"
        return "it goes when an API process has moved its logs"
    if not instance.connected and machine is not None:
        kept, left_s = census.keeps(member), member.lost_at - census.now
        when = f"; it is given up in {left_s:.0f} s" if 0 < left_s < float("inf") else ""
        return "its agent is disconnected" + (f", but it {kept}" if kept else when) + missing
    if member.is_in(MachineState.DRAINING):
        tasks = len(census.state.live_tasks(census.cluster, instance.id))
        return f"it goes when {counted(tasks, 'task')} on it ha{'s' if tasks == 1 else 've'} moved or ended"
    if instance.status is InstanceStatus.DRAINING:
        return "an operator drains it; it is stopped once it is deregistered"
    if member not in outlook.removable:
        return f"it {outlook.stays.get(member.name, 'was not started by Synod')}"
    return _why_not_yet(census, outlook, outlook.removable.index(member))


def _why_not_yet(census: Census, outlook: Outlook, place: int) -> str:
    pool, record = outlook.pool, outlook.pool.record
    if pool.size == 1 and any(it.machine and it.machine.log_hold for it in pool.draining):
        return "it takes the logs of drained machines"
    if place < pool.size - outlook.desired:
        since = next(iter(pool.status.surplus_times[place:]), census.now)
        left_s = since + record.idle_s - census.now if record.size is None else 0.0
        return "it is not needed, and is drained " + (f"in {left_s:.0f} s" if left_s >= 1 else "next")
    if record.size is not None:
        return f"the size was set to {record.size} by hand"
    if outlook.desired <= record.minimum:
        return f"the pool's minimum is {record.minimum}"
    if not record.follows_demand:
        return "managed scaling is disabled"
    return f"it is spare room for the target of {record.scaling.target_capacity}%"
