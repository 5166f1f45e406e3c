"""Finds steps that would wait even in an idle cluster. PURE.

That is a reason to warn, and none to refuse: machines may join, and a maximum may be raised.
"""

from collections.abc import Iterator, Sequence

from cluster.fit.feasible import Judge, Need
from cluster.records import InstanceStatus
from cluster.records.common import ALL_THERE_IS, RESOURCE_FIELD
from cluster.records.shares import UNLIMITED, Amounts, charge_of
from cluster.state import ClusterState, InstanceView
from schedulers.placement.place import registered


def never_fits(state: ClusterState, cluster: str, need: Need, together: int) -> Iterator[str]:
    """Yield why tasks cannot start, whatever others finish. ``together``: those of a gang, or 1."""
    what = "a task" if together == 1 else f"its gang of {together}"
    if share := state.shares(cluster).get(need.team):
        for name, amount in charge_of(need.claim).items():
            if amount * together > (most := share.record.maximum.get(name, UNLIMITED)):
                limit = f"team {need.team}'s maximum of {_shown({name: most})}"
                yield f"{what} needs more than {limit}, so it waits until that is raised"
                break
    if why := _too_large(Judge(state, need), registered(state, cluster), together):
        yield f"{why}, so it waits until machines are added"


def _too_large(judge: Judge, views: Sequence[InstanceView], together: int) -> str:
    claim, meant, room = judge.need.claim, [], 0
    wanted = {
        name: amount - ALL_THERE_IS + 1 if amount >= ALL_THERE_IS else amount
        for name, amount in claim.numbers().items()
        if amount
    }
    is_alone = (
        judge.distinct or claim.ports or claim.ports_udp or max(claim.numbers().values()) >= ALL_THERE_IS
    )
    for view in (view for view in views if _is_meant(judge, view)):
        meant.append(whole := view.record.capacity().numbers())
        fitting = min((whole.get(name, 0) // amount for name, amount in wanted.items()), default=together)
        if (room := room + (min(fitting, 1) if is_alone else fitting)) >= together:
            return ""
    machines = "the machines" if len(meant) == len(views) else "the machines that it may run on"
    if room:
        return f"{machines} hold at most {room} of its gang's {together} tasks"
    if not (wholes := meant or [view.record.capacity().numbers() for view in views]):
        return ""
    most = {name: max(whole.get(name, 0) for whole in wholes) for name in wanted}
    if short := {name: amount for name, amount in wanted.items() if amount > most[name]}:
        has = _shown({name: most[name] for name in short})
        return f"a task needs {_shown(short)}, and {machines if meant else 'the machines'} have at most {has}"
    return f"a task needs {_shown(wanted)}, and none of {machines} has all of that" if meant else ""


def _is_meant(judge: Judge, view: InstanceView) -> bool:
    """One that drains may come back, and a constraint on other tasks may be met later."""
    return judge.looks_at_tasks or view.status is not InstanceStatus.ACTIVE or judge.belongs(view) is None


def _shown(amounts: Amounts) -> str:
    return ",".join(f"{name.removeprefix(RESOURCE_FIELD)}={amount}" for name, amount in amounts.items())
