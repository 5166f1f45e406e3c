"""Checks the status updates that frameworks received, and their tasks' logs, against the commit log."""

from collections import Counter
from collections.abc import Container, Iterable, Iterator, Sequence

from tests.chaos.history.frameworks import FrameworkHistory
from tests.chaos.mesos.messages import TERMINAL_STATES, Json

EXPECTED_STATES = {"finishes": "TASK_FINISHED", "fails": "TASK_FAILED", "stays": "TASK_KILLED"}
"""The expected terminal state, by the last word of a task's id."""
AGENT_RESTARTED = "REASON_AGENT_RESTARTED"
"""The only terminal reason that a process fault may cause: the agent died while delivering the task."""
NOT_STARTED = "REASON_CONTAINER_LAUNCH_FAILED"
RECONCILED = "Reconciliation: Latest task state"
"""A terminal state with this message is only a reconciliation response; the real update is still to come."""


def terminal_updates(notes: Iterable[Json]) -> list[Json]:
    return [note for note in notes if note.get("state") in TERMINAL_STATES]


def without_terminal_update(notes: Sequence[Json]) -> list[str]:
    """Return the launched tasks without a terminal update, not counting responses to RECONCILE."""
    ended = {note["task"] for note in terminal_updates(notes) if note["message"] != RECONCILED}
    return [note["task"] for note in notes if note["what"] == "launch" and note["task"] not in ended]


def moves(notes: Iterable[Json]) -> int:
    """Count how often a Mesos framework resubscribed at a different master than before."""
    last: dict[str, str] = {}
    count = 0
    for note in (note for note in notes if note["what"] == "subscribed"):
        count += last.get(note["framework"], note["at"]) != note["at"]
        last[note["framework"]] = note["at"]
    return count


def problems(
    history: FrameworkHistory, notes: Sequence[Json], written: Iterable[str], casualties: Container[str] = ()
) -> Iterator[str]:
    """Yield each mismatch between the commit log, the status updates that frameworks logged (``notes``), and
    the tasks' own log (``written``). ``casualties`` are the tasks killed by machine faults."""
    lines = Counter(written)
    yield from (f"{line!r} was written {times} times" for line, times in lines.items() if times > 1)
    begun = {line.removeprefix("begin ") for line in lines if line.startswith("begin ")}
    yield from (f"task {task} began, but was never placed" for task in sorted(begun - history.placed))
    first: dict[str, Json] = {}
    for note in terminal_updates(notes):
        if (before := first.setdefault(note["task"], note)["state"]) != note["state"]:
            yield f"task {note['task']} has two terminal states: {before} and {note['state']}"
    # A response to RECONCILE has no uuid, and must not hide the loss of the update itself.
    delivered = {note["task"]: note for note in terminal_updates(notes) if note["uuid"]}
    for task in sorted(history.acknowledged - delivered.keys()):
        yield f"the terminal update of task {task} is lost"
    for task, note in first.items():
        if task in history.placed and not note["uuid"] and note["message"] != RECONCILED:
            yield f"task {task} was placed, but its framework was told: {note['message']}"
    for task, note in delivered.items():
        is_excused = task in history.preempted or (note["reason"] == AGENT_RESTARTED and task not in begun)
        is_excused |= task in casualties and (note["state"] == "TASK_LOST" or note["reason"] == NOT_STARTED)
        if note["state"] == "TASK_FINISHED" and f"done {task}" not in lines:
            yield f"task {task} is TASK_FINISHED, but never finished its work"
        elif note["state"] != EXPECTED_STATES[task.rpartition("-")[2]] and not is_excused:
            yield f"task {task} was ended by a fault: {note['state']}: {note['message']}"
