"""Converts containers' timestamps from the machine's clock to the agent's. PURE.

Docker and the supervisors date a start and an end by the machine's clock. When that is wrong, the agent goes
by the journal's time (``journal.model.clocks``), and must neither compare the two nor report the machine's.
"""

from collections.abc import Mapping
from dataclasses import replace

from agent.decide.model import ContainerState
from journal.model.clocks import agree

Containers = Mapping[tuple[str, str], ContainerState]


class Stamps:
    """Remembers each correction, so that it stays the same when the machine's clock is set again."""

    def __init__(self) -> None:
        self._moved: dict[float, float] = {}

    def corrected(self, containers: Containers, machine_now: float, now: float) -> Containers:
        if agree(machine_now, now) and not self._moved:
            return containers
        before, self._moved = self._moved, {}

        def moved(stamp: float | None) -> float | None:
            if stamp is None:
                return None
            if stamp in before:
                self._moved[stamp] = before[stamp]
            elif not agree(machine_now, now) and abs(stamp - machine_now) < abs(stamp - now):
                self._moved[stamp] = stamp + now - machine_now  # else it dates from before the jump
            return self._moved.get(stamp, stamp)

        return {
            where: replace(
                state,
                started_at=moved(state.started_at),
                stopped_at=moved(state.stopped_at),
                pull_started_at=moved(state.pull_started_at),
                pull_stopped_at=moved(state.pull_stopped_at),
            )
            for where, state in containers.items()
        }
