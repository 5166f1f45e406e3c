"""Allocates and releases the disk space a server's agent holds for the journal (``agent.decide.ballast``)."""

from collections.abc import Callable, Sequence
from math import inf

import trio

from agent.decide.ballast import is_due, is_starved, ration, to_take_back
from agent.decide.disk import Gauge, Resource
from agent.disk import ballast
from agent.features import Context
from agent.features.disk_fillers import Watch

RESIZE_S = 5.0
"""How often it is brought to its size while there is room."""


class DiskBallast:
    """Part of the feature ``Disk``."""

    def __init__(
        self, context: Context, watches: Sequence[Watch], note_given: Callable[[Watch, int], None]
    ) -> None:
        self._folder, self._log = context.folder.path, context.log
        self._watches, self._note_given = watches, note_given
        self._resized_at = -inf
        self._starved_at: dict[Resource, float] = {}

    async def tend(self, *, is_settled: bool, is_killing: bool) -> None:
        """``is_settled``: whoever is known to take room is dead, and its files are gone if they go.

        To be sure of that takes minutes beside large volumes. The death of who explains the loss will do.
        """
        now = trio.current_time()
        if is_time := now >= self._resized_at + RESIZE_S:
            self._resized_at = now
        for watch in self._watches:
            gauge = watch.gauge
            if not is_starved(gauge, gauge.free):
                self._starved_at.pop(gauge.resource, None)
                if gauge.owed:
                    await self._take_back(watch)
                elif is_time:
                    await trio.to_thread.run_sync(ballast.take, self._folder, gauge, abandon_on_cancel=True)
                continue
            starved_at = self._starved_at.setdefault(gauge.resource, now)
            is_explained = gauge.writers_stopped_at > starved_at and not is_killing
            held = await trio.to_thread.run_sync(ballast.held, self._folder, gauge, abandon_on_cancel=True)
            if is_due(gauge, now - starved_at, held=held, is_settled=is_settled or is_explained):
                del self._starved_at[gauge.resource]
                await self._give(watch)

    async def _give(self, watch: Watch) -> None:
        path, _, gauge = watch
        if given := await trio.to_thread.run_sync(ballast.give, self._folder, gauge, abandon_on_cancel=True):
            await self._owe(gauge, gauge.owed + given)
            self._note_given(watch, min(given, ration(gauge)))
            self._log.warning("disk.ballast_given", path=path, room=gauge.resource.shown(given))

    async def _take_back(self, watch: Watch) -> None:
        path, _, gauge = watch
        if amount := to_take_back(gauge):
            taken = await trio.to_thread.run_sync(
                ballast.take_back, self._folder, gauge, amount, abandon_on_cancel=True
            )
            # A failure must not keep tasks away for ever.
            await self._owe(gauge, max(gauge.owed - taken, 0) if taken else 0)
            if taken and not gauge.owed:
                self._log.info("disk.ballast_back", path=path)

    async def _owe(self, gauge: Gauge, amount: int) -> None:
        gauge.owed = amount
        await trio.to_thread.run_sync(
            ballast.record_owed, self._folder, gauge, amount, abandon_on_cancel=True
        )
