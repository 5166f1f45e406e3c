"""Creates the data directory of a stopped node, and saves offline snapshots of such directories."""

from pathlib import Path

import trio

from journal.limits import Limits
from journal.offers import Offer, Put
from journal.paxos.effects import Effects
from journal.paxos.membership import Membership
from journal.paxos.messages import AcceptedValue
from journal.snapshots.offline import Salvage, save_folders
from journal.space import Space
from journal.storage.identity import open_folder
from journal.storage.log import LogStore
from journal.types import Ballot, NodeId, Slot
from tests.journal.paxos.harness import members
from tests.journal.space.world import batch, entry

THREE = Membership(members(1, 2, 3))


def made(
    path: Path,
    node: int,
    *,
    folded: int,
    accepted: int = 0,
    cluster: str = "c",
    round_: int = 1,
    put: bytes = b"1",
) -> Path:
    """Create a node's directory with ``folded`` slots and ``accepted`` more, each holding one put."""

    async def make() -> None:
        storage = await open_folder(path, cluster=cluster, node=NodeId(node), create=True, first=THREE)
        space, log = Space(storage), LogStore(storage, Limits())
        for slot in range(1, folded + accepted + 1):
            value = entry(batch(Offer(mutations=(Put(b"k%d" % slot, put),))))
            record = AcceptedValue(Slot(slot), Ballot(round_, NodeId(1)), value)
            writes = log.writes_for(Effects(promised=record.ballot, accepted=[record]))
            if slot <= folded:
                writes += space.fold(record.slot, value).writes
            await storage.write(writes, sync=True)
        storage.close()

    trio.run(make)
    return path


def save(file: Path, *folders: Path) -> Salvage:
    return trio.run(save_folders, folders, file)
