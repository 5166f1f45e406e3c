"""An operator who restores a volume's latest snapshot, and tries again until that has worked."""

from contextlib import suppress

import trio

from cluster import offers
from cluster.records.backups import Action, BackupRun
from cluster.storage import backups
from journal.client import OfferRejected
from tests.agent.world import CLUSTER
from tests.sim_cluster.engine import rows_in


class Restores:
    def __init__(self, site, journal, volume):
        self._site, self._journal, self._volume = site, journal, volume
        self.is_under_way = False
        self.rows = []
        """Of each snapshot that the volume's next writer may find."""

    def begin(self):
        if self._site.repository.archives and not self.is_under_way:
            self.is_under_way = True
            self._site.nursery.start_soon(self._insist)

    async def _insist(self):
        while self.is_under_way:
            if target := self._target():
                with suppress(OfferRejected):
                    self.is_under_way = not await self._restore(target)
            if self.is_under_way:
                await trio.sleep(60)

    def _target(self):
        """The volume's home, or another machine if that has no power."""
        name = self._site.feed.state.volume(CLUSTER, self._volume).record.instance
        [home] = (machine for machine in self._site.machines if machine.name == name)
        candidates = [home] if home.has_power else self._site.machines
        return next((machine for machine in candidates if machine.takes_tasks), None)

    async def _restore(self, target, source=""):
        site, asked_at = self._site, trio.current_time()
        state, (*_, (snapshot, archive)) = site.feed.state, site.repository.archives.items()
        run = BackupRun(
            action=Action.RESTORE,
            plan=backups.plans(state, CLUSTER)[self._volume].record,
            created_at=asked_at,
            source=source,
            snapshot=snapshot,
            overwrite=True,
            history=self._journal.history,
        )
        site.tell(f"ASK restore on {target.name}")
        self.rows.append(rows_in(archive))
        place = CLUSTER, target.name, f"{site.rng.getrandbits(64):016x}"
        cancellations = (backups.deletion(view) for view in backups.runs(state, CLUSTER) if view.is_busy)
        offer = offers.together(backups.order(state, *place, run), *cancellations)
        is_home = state.volume(CLUSTER, self._volume).record.instance == target.name
        volume = is_home and target.engine.data.get(self._volume)
        await site.feed.reached(await self._journal.offer(offer, timeout_s=None))
        while (view := backups.run_of(site.feed.state, *place)).is_busy:
            await site.feed.reached(site.feed.revision + 1)
        site.tell(f"restore: {view.run.error or 'ok'}")
        if view.run.error and volume and target.engine.data.get(self._volume) is not volume:
            site.notify(target, "deletion", asked_at)
        site.counts["restores"] += not view.run.error
        return not view.run.error
