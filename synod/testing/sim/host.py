"""A simulated machine and its node's lifecycle: start, kill, power loss, pause, graceful stop."""

import random
import traceback
from pathlib import Path
from typing import Any, cast

import trio
from structlog.typing import FilteringBoundLogger

from journal.errors import DataFolderError, RecordDamaged, StorageError, VoteLost
from journal.node import Node
from journal.paxos.membership import Membership
from journal.repair.rebuild import check_space, is_key_space_damage, mark, needs_rebuild, rebuild
from journal.status import LinkStatus
from journal.storage.identity import Identity, identity_write, read_identity
from journal.storage.memory import MemoryStorage
from journal.storage.peers import INCARNATION_BYTES
from journal.storage.positions import entries
from journal.storage.records import (
    ACCEPTED,
    IDENTIFIER,
    KNOWN,
    PEER,
    PROMISED,
    PROMISED_COPY,
    TRANSFER,
    family_end,
    number_key,
)
from journal.types import NodeId
from synod.testing.sim.clock import EPOCH_S
from synod.testing.sim.disk import SimDisk
from synod.testing.sim.driver import SimDriver
from synod.testing.sim.machine import Life, Machine
from synod.testing.sim.network import Network, SimTransport
from synod.testing.sim.settings import endpoint

REBUILDS_MAX = 3
REPAIRABLE = (ACCEPTED, IDENTIFIER, PROMISED, PROMISED_COPY)
"""The kinds of records whose corruption a node must survive, unless it hits both copies of the promise."""
NO_BUG = "no task of a node dies of a bug"


class Host(Machine):
    """A machine that starts its node from its disk, and restarts it after a crash."""

    def __init__(self, network: Network, number: int, told: Membership, *, joins: bool = False) -> None:
        """``told`` is the initial membership or, if the node ``joins`` a cluster, the peers to contact."""
        super().__init__(network.world, number)
        self._network = network
        self.endpoint = endpoint(number)
        self.told = told
        self.joins = joins
        self.memory = MemoryStorage()
        self.lives = 0
        self.is_old_copy = False
        """True if this host's disk was rolled back to an earlier copy."""
        self.is_lost = False
        """True if this node can no longer start, and must be replaced."""
        self.is_retired = False
        """True if this node was removed from the membership and shut down."""
        self.is_in_outage = False
        """True during a long outage, in which the node is not restarted automatically."""
        self.earlier_accepted: list[dict[bytes, bytes]] = []
        """Copies of the durable accepted values, taken before each corruption or loss of the disk."""
        self.incarnations = 0
        self._make_folder()

    def _make_folder(self) -> None:
        """Initialize a new data directory, like ``storage.identity.claim``."""
        self.incarnations += 1
        self.incarnation = self._rng.randbytes(INCARNATION_BYTES)
        identity = Identity("sim", NodeId(self.number), self.incarnation, self.told, self.joins)
        self.memory.write_now([identity_write(identity)], sync=True)

    @property
    def has_lost_promises(self) -> bool:
        """True if this node has lost promises with a wiped or rolled-back disk, so peers must reject it."""
        return self.incarnations > 1 or self.is_old_copy

    def has_met(self, peer: Host) -> bool:
        """Return whether this host would notice if ``peer`` came back with an empty disk: it has stored the
        id of that peer's data directory. Also True if this host is permanently down."""
        if self.is_lost:
            return True
        memory = self.life.disk.memory if self.life is not None else self.memory
        return number_key(PEER, peer.number) in memory._durable

    def would_detect_rollback(self, peer: Host, copy: MemoryStorage) -> bool:
        """Return whether this host would notice if ``peer``'s disk were rolled back to ``copy``: it has
        stored a higher fsync count for that peer. Also True if this host has lost its own data."""
        if self.is_lost or self.has_lost_promises:
            return True
        sealed = (self.life.disk.memory if self.life is not None else self.memory)._durable
        key = number_key(KNOWN, peer.number)
        return key in sealed and any(batches > copy.synced for _start, batches in entries(key, sealed[key]))

    def remember_disk(self) -> None:
        """Save the accepted values in ``earlier_accepted``, before the disk is corrupted or lost."""
        memory = self.life.disk.memory if self.life is not None else self.memory
        kept = memory._durable.irange(ACCEPTED, family_end(ACCEPTED), inclusive=(True, False))
        self.earlier_accepted.append({key: memory._durable[key] for key in kept})

    # -- starting and stopping -----------------------------------------------------------

    def start(self) -> None:
        """Start the node from its disk, as ``journal.program.node`` does."""
        assert self.life is None
        self.lives += 1
        disk = SimDisk(self.memory, self, self.world.rng(f"disk/{self.number}/{self.lives}"))
        self.life = life = Life(self, self.lives, disk)
        self.world.nursery.start_soon(self._live, life)

    async def _live(self, life: Life) -> None:
        """Run one node process. It rebuilds a corrupt key space up to ``REBUILDS_MAX`` times, then exits."""
        try:
            with life.scope:
                for rebuilds in range(REBUILDS_MAX + 1):
                    try:
                        await self._prepare(life)
                        await life.node.run()
                        break
                    except RecordDamaged as damage:
                        self._unready(life)
                        if (
                            rebuilds == REBUILDS_MAX
                            or not is_key_space_damage(damage)
                            or needs_rebuild(life.disk)
                        ):
                            raise
                        self.world.log(self.number, f"to be folded anew: {damage}")
                        await mark(life.disk)
        except StorageError as error:
            self._failed(life, error)
        except (Exception, BaseExceptionGroup) as error:
            leaves = [leaf for leaf in leaves_of(error) if not isinstance(leaf, trio.Cancelled)]
            if leaves and life.is_alive:
                self.world.violate(NO_BUG, f"node {self.number}: {_where(leaves[0])}")
            raise
        else:
            if life.is_alive:  # a graceful stop has completed
                self.world.log(self.number, "STOPPED")
                self._gone(life, power=False, back_in=True)

    async def _prepare(self, life: Life) -> None:
        """Construct the node from its disk, and attach the checkers. Raises ``StorageError``."""
        world, disk = self.world, life.disk
        identity = read_identity(disk, f"the folder of node {self.number}")
        if identity is None or identity.first is None:
            raise DataFolderError("the identity is gone")
        if needs_rebuild(disk):
            folded, stood = await rebuild(disk, self.config.limits)
            world.log(self.number, f"space folded anew to slot {folded}, stood at {stood}")
        if disk.get(TRANSFER) is None:
            check_space(disk)
        life.node = Node(
            self.config,
            storage=disk,
            transport=SimTransport(self._network, life),
            clock=self.clock,
            rng=random.Random(self._rng.getrandbits(64)),
            log=cast("FilteringBoundLogger", SimLog(self)),
            membership=identity.first,
            incarnation=identity.incarnation,
            driver=SimDriver(life),
            links=self._links,
        )
        life.is_ready = True
        applied, promised = life.node.space.applied, life.node.parts.core.ballot
        world.log(self.number, f"START applied={applied} promised={promised}")
        self._network.watch.started(life)

    def _links(self) -> dict[NodeId, LinkStatus]:
        heard = self.life.peer_clocks if self.life is not None else {}
        clocks_s = {number: EPOCH_S + trio.current_time() + ms / 1000 for number, ms in heard.items()}
        round_trip_s = 2 * self.world.options.latency_s
        return {
            NodeId(number): LinkStatus(True, 0.0, round_trip_s, clock_s=clocks_s.get(number))
            for number in self._network.hosts
            if number != self.number
        }

    @staticmethod
    def _unready(life: Life) -> None:
        life.is_ready = False
        life.deliver = None

    def _failed(self, life: Life, error: StorageError) -> None:
        """Handle an exit due to a storage error, which is a violation unless a disk fault was injected."""
        if not life.is_alive:
            return
        if not (life.disk.has_failed or self.is_disk_damaged):
            rule = "no healthy disk is given up" if life.is_ready else "a node restarts from what it wrote"
            self.world.violate(rule, f"node {self.number}: {error}")
            return
        self.world.log(self.number, f"FAILED {error}")
        is_vote = isinstance(error, VoteLost)
        if isinstance(error, RecordDamaged) and not is_vote and error.key[:1] in REPAIRABLE:
            self.world.violate("a damaged record of the log is repaired", f"node {self.number}: {error}")
        is_lost = self.bad_block is not None or isinstance(error, (RecordDamaged, DataFolderError))
        power = self._rng.random() < 0.5
        if is_lost and not (isinstance(error, RecordDamaged) and is_key_space_damage(error)):
            self._gone(life, power=power, back_in=False)
            self.is_lost = True
            self.world.log(self.number, "LOST for good")
        else:
            self._gone(life, power=power, back_in=True)

    def _gone(self, life: Life, *, power: bool, back_in: bool) -> None:
        assert life is self.life
        life.is_alive = False
        life.deliver = None
        self.life = None
        self.memory = life.disk.die(power=power)
        if not power:  # if only the process died, the kernel closes its connections
            self._network.hang_up(self.number)
        self.resume()
        if back_in:
            self.restart_later()

    def kill(self, *, power: bool) -> None:
        """Kill the process now. With ``power``, the machine loses power and with it the unsynced writes."""
        life = self.life
        if life is None:
            return
        self.world.log(self.number, "POWER LOST" if power else "KILLED")
        self._gone(life, power=power, back_in=False)
        life.scope.cancel()

    def maybe_crash_install(self) -> None:
        """Maybe crash the node, which has just begun to install a snapshot."""
        world = self.world
        rng = world.rng(f"install/{self.number}/{trio.current_time()}")
        if world.is_storm and rng.random() < world.options.install_crash:

            def crash(power: bool = rng.random() < 0.7) -> None:
                if self.is_up and world.is_storm:
                    self.kill(power=power)
                    self.restart_later()

            world.after(rng.random() * 3 * world.options.disk_s, crash)

    def wipe(self) -> None:
        """Replace the disk with an empty one. The node must be down."""
        assert self.life is None
        self.remember_disk()
        self.memory = MemoryStorage()
        self.bad_block = None
        if self.world.options.wiped_returns:
            self._make_folder()
            self.world.log(self.number, f"WIPED, and begun anew as {self.incarnation.hex()[:8]}")
        else:
            self.is_lost = True
            self.world.log(self.number, "WIPED")

    def put_back(self, copy: MemoryStorage) -> None:
        """Roll the disk back to ``copy``. The node must be down."""
        assert self.life is None
        self.remember_disk()
        self.memory = copy
        self.is_old_copy = True
        self.world.log(self.number, f"PUT BACK to its synced batch {copy.synced}")

    def retire(self) -> None:
        """Shut the node down permanently."""
        self.is_retired = True
        self.kill(power=False)

    def restart_later(self) -> None:
        delay = self._rng.expovariate(1.0 / self.world.options.down_s)
        self.world.after(min(delay, 3.0), self.start_if_down)

    def start_if_down(self) -> None:
        if self.life is None and not (
            self.is_lost or self.is_retired or self.is_in_outage or self.stays_faulty
        ):
            self.start()

    def make_space(self) -> None:
        """Undo a full-disk fault."""
        memory = self.life.disk.memory if self.life is not None else self.memory
        if not self.stays_faulty:
            memory.capacity_bytes = None

    def is_at(self, place: str) -> bool:
        """Return whether ``place`` is this host's address. A move changes only the port, which is ignored."""
        return place.partition(":")[0] == self.endpoint.partition(":")[0]


class SimLog:
    """A stand-in for structlog's logger, which writes a node's events to its column of the run's log."""

    def __init__(self, host: Host) -> None:
        self._host, self._world = host, host.world

    def _write(self, event: str, **fields: Any) -> None:
        described = " ".join(f"{name}={value}" for name, value in fields.items())
        self._world.log(self._host.number, f"{event} {described}".rstrip())
        if event == "snapshot.installing":
            self._host.maybe_crash_install()
        elif event == "peer.violation":
            self._world.violate("a correct node is never taken for a wrong one", described)

    debug = info = warning = error = _write

    def bind(self, **_fields: Any) -> SimLog:
        return self


def leaves_of(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for one in error.exceptions for leaf in leaves_of(one)]
    return [error]


def _where(error: BaseException) -> str:
    last = traceback.extract_tb(error.__traceback__)[-1]
    return f"{error!r} in {last.name}, {Path(last.filename).name}:{last.lineno}"
