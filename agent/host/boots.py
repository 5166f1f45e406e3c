"""Marker files in an agent's directory that record when a boot of its machine ended, or Synod stopped.

==================================  ==========================================================================
``shutdown.<boot>``                 the init system is shutting the machine down (``synod.machine.shutdown``)
``sigterm-<runtime>.<boot>``        a supervisor got SIGTERM, or an agent that has containers did
``tasks/*/*/stopped-by-synod``      that container was stopped while its agent was down, as by ``synod down``
==================================  ==========================================================================

They are empty, so they fit on a full disk; their time of modification is what counts. ``<boot>`` is the
kernel's boot id without dashes, as systemd's ``%b`` has it.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from pathlib import Path

from agent.decide.machine_end import SHUTDOWN_S_MAX, SIGTERM_SKEW_S, BootEnd
from agent.supervision.boot_notes import SIGTERM_NOTE, STOP_NOTE, note_stop

SHUTDOWN_NOTE = "shutdown"


def shutdown_at(folder: Path, boot: str) -> float | None:
    """Return when the shutdown of a boot began, if it was announced."""
    try:
        return (folder / f"{SHUTDOWN_NOTE}.{boot}").stat().st_mtime
    except OSError:
        return None


def read_ends(folder: Path, boots: Collection[str]) -> dict[str, BootEnd]:
    """Return how these boots ended, and delete the notes of all others."""
    sigterms: dict[str, dict[str, float]] = {boot: {} for boot in boots}
    for note in (*folder.glob(f"{SHUTDOWN_NOTE}.*"), *folder.glob(f"{SIGTERM_NOTE}*.*")):
        boot = note.suffix.removeprefix(".")
        with suppress(OSError):
            if boot not in boots:
                note.unlink()
            elif note.stem != SHUTDOWN_NOTE:
                sigterms[boot][note.stem.removeprefix(SIGTERM_NOTE)] = note.stat().st_mtime
    return {boot: BootEnd(shutdown_at=shutdown_at(folder, boot), sigterm_at=sigterms[boot]) for boot in boots}


def note_terminated(folder: Path, boot: str, attempts: Mapping[Path, Path]) -> None:
    """Mark the processes that exited after their supervisor got SIGTERM in this boot, as stopped.

    The end of a session or of a surrounding unit signals them all, and no reboot follows. ``attempts``: for
    each essential container's directory, that of its latest attempt.
    """
    try:
        signalled_at = (folder / f"{SIGTERM_NOTE}process.{boot}").stat().st_mtime
    except OSError:
        return
    for container, attempt in attempts.items():
        with suppress(OSError):  # it still runs
            if -SIGTERM_SKEW_S <= (attempt / "exit.json").stat().st_mtime - signalled_at <= SHUTDOWN_S_MAX:
                note_stop(str(container))


def read_stops(folder: Path) -> dict[str, set[str]]:
    """Return the containers that Synod stopped while no agent was running, by task."""
    stops: dict[str, set[str]] = {}
    for note in folder.glob(f"tasks/*/[!.]*/{STOP_NOTE}"):
        stops.setdefault(note.parents[1].name, set()).add(note.parent.name)
    return stops
