"""A model of restic, for ``agent.backups.restic.Restic``."""

from dataclasses import replace

import trio

from cluster.records.backups import Snapshot

SEND_S = 20


class Repository:
    def __init__(self, rng):
        self._rng, self._snapshots = rng, {}
        self.saved = self.opened_at = 0
        self.archives = {}

    def open(self, cluster, plan, variables, cache):
        self._series, self.opened_at = plan.series, trio.current_time()
        return self

    async def save(self, export, copy, origin, baseline, position):
        pieces = []

        async def send(piece):
            pieces.append(piece)
            await trio.sleep(SEND_S)

        await export(send)
        name = f"{self._rng.getrandbits(256):064x}"
        self.archives[name] = b"".join(pieces)
        snapshot = Snapshot(
            id=name,
            created_at=trio.current_time(),
            series=self._series,
            copy=copy,
            baseline=baseline,
            position=position,
        )
        self._snapshots[snapshot] = origin
        self.saved += 1
        return name

    async def read(self, snapshot, send):
        archive = self.archives[snapshot.id]
        for piece in (archive[:512], archive[512:]):
            await send(piece)
            await trio.sleep(SEND_S / 2)

    async def snapshots(self):
        await trio.sleep(1)
        return dict(self._snapshots)

    async def with_sizes(self, snapshots):
        return [replace(snapshot, size=len(self.archives[snapshot.id])) for snapshot in snapshots]

    async def forget(self, snapshots):
        await trio.sleep(1)
        for snapshot in snapshots:
            del self._snapshots[replace(snapshot, size=None)]

    async def count_packs(self):
        return len(self._snapshots)

    async def check(self, subset=""):
        await trio.sleep(1)
