"""Resource usage over a time span, ranked by task, service, team or machine. PURE."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from cluster.measure.history import DAY_S, INTERVAL_S, Found, Query, step_at
from cluster.measure.shapes import OFFERED, RESERVED, TASK, USE, USED, Use, reservation_of
from journal.util.lazy import dataclass

VIEWS: Final = ("tasks", "services", "teams", "machines")
MOMENT_S: Final = 2 * INTERVAL_S
_LABELS: Final = ("kind", "team", "service", "cpu", "memory", "task", "family")


@dataclass(slots=True, kw_only=True)
class Consumer:
    """CPU is in units and memory in MiB, both as averages.

    A task's and a machine's are over the time that it ran; a service's and a team's over the whole span.
    """

    name: str
    team: str = ""
    service: str = ""
    family: str = ""
    instance: str = ""
    tasks: float = 0
    cpu: float = 0
    memory: float = 0
    cpu_reserved: float = 0
    memory_reserved: float = 0
    cpu_max: float | None = None
    memory_max: float | None = None
    """The highest samples of a task or a machine."""
    cpu_offered: float | None = None
    memory_offered: float | None = None
    """Of a machine."""


def query_of(view: str, now: float, since: float | None, at: float | None) -> Query:
    """Return what to ask agents: for a moment, or a span. It is widened to the rows that are kept of then."""
    end = now if at is None else min(at, now)
    start = max(end - MOMENT_S if since is None else since, now - DAY_S)
    if (step_s := step_at(now - end)) > INTERVAL_S:
        start, end = end if since is None else start, (end // step_s + 1) * step_s
    if (step_s := step_at(now - start)) > INTERVAL_S:
        start = start // step_s * step_s
    return Query(start, end, max(end - start, 1), {}, _LABELS if view == "tasks" else _LABELS[:5])


def consumers(view: str, tracks: Sequence[Found], may_see: Callable[[str, str], bool]) -> list[Consumer]:
    """Read the answers to ``query_of``: the most CPU first. ``may_see``: a team's task, or ``*``."""
    machines: dict[str, dict[str, Use]] = defaultdict(dict)
    of_tasks: list[tuple[str, dict[str, str], Use]] = []
    for peer, values, rows in tracks:
        labels, use = dict(zip(_LABELS, values, strict=False)), Use._make(USE.merged(0, rows))
        if labels["kind"] != TASK:
            machines[peer][labels["kind"]] = use
        elif use.seconds and may_see(labels["team"], labels.get("task", "*")):
            of_tasks.append((peer, labels, use))
    if view == "machines":
        found = list(_machines(machines, of_tasks))
    else:
        found = _sums(view, of_tasks, seconds_sampled(tracks))
    return sorted(found, key=lambda it: (-it.cpu, -it.memory, it.name))


def seconds_sampled(tracks: Sequence[Found]) -> float:
    """Return how much of the span the longest history covers."""
    machines = (track.rows for track in tracks if track.labels[0] == OFFERED)
    return max((sum(Use._make(row).seconds for row in rows) for rows in machines), default=0)


def _sums(view: str, of_tasks: Iterable[tuple[str, dict[str, str], Use]], sampled_s: float) -> list[Consumer]:
    groups: dict[tuple[str, str], list[tuple[str, dict[str, str], Use]]] = defaultdict(list)
    for each in of_tasks:
        if (name := each[1][view.removesuffix("s")]) or view == "teams":
            groups[name, each[1]["team"]].append(each)
    found = []
    for (name, team), parts in groups.items():
        ran_s = sum(use.seconds for *_, use in parts)
        seconds = ran_s if view == "tasks" else sampled_s or ran_s
        it = Consumer(name=name, team=team, tasks=ran_s / seconds)
        for _, labels, use in parts:
            it.cpu += use.integral("cpu") / seconds
            it.memory += use.integral("memory") / seconds
            it.cpu_reserved += reservation_of(labels["cpu"]) * use.seconds / seconds
            it.memory_reserved += reservation_of(labels["memory"]) * use.seconds / seconds
        if view == "tasks":
            it.instance, labels, _ = parts[0]
            it.service, it.family = labels["service"], labels["family"]
            it.cpu_max = max(use.cpu_max for *_, use in parts)
            it.memory_max = max(use.memory_max for *_, use in parts)
        found.append(it)
    return found


def _machines(
    machines: dict[str, dict[str, Use]], of_tasks: Iterable[tuple[str, dict[str, str], Use]]
) -> Iterable[Consumer]:
    ran_s: dict[str, float] = defaultdict(float)
    for peer, _, use in of_tasks:
        ran_s[peer] += use.seconds
    for name, kinds in machines.items():
        if kinds.keys() >= {USED, RESERVED, OFFERED} and kinds[OFFERED].seconds:
            used, reserved, offered = kinds[USED], kinds[RESERVED], kinds[OFFERED]
            yield Consumer(
                name=name,
                instance=name,
                tasks=ran_s[name] / offered.seconds,
                cpu=used.cpu / used.samples,
                memory=used.memory / used.samples,
                cpu_reserved=reserved.cpu / reserved.samples,
                memory_reserved=reserved.memory / reserved.samples,
                cpu_max=used.cpu_max,
                memory_max=used.memory_max,
                cpu_offered=offered.cpu / offered.samples,
                memory_offered=offered.memory / offered.samples,
            )
