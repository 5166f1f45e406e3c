"""A story in which a cluster is lost and restored several times, under clients that live through it.

Any earlier backup may be restored, at the old addresses, by a machine whose clock may be wrong. The clients
take locks, and some are cut off just as the cluster is lost. Some name their history and restart when it is
replaced, as Synod's do; the others name none, like etcd's. The checker sees only what they believe.
"""

import random
from collections.abc import Iterator
from contextlib import aclosing, contextmanager, suppress
from typing import NamedTuple
from unittest.mock import patch

import trio

from journal import recipes
from journal.client import ClientConfig, Journal, Lease, OfferRejected, connect
from journal.connection import Connection
from journal.errors import JournalError, LeasesPaused
from journal.model.witness import Pin
from journal.offers import Delete, Offer, Put
from journal.snapshots import old_leases, restore
from journal.snapshots.first_revision import clock_problem
from journal.snapshots.format import Header
from journal.snapshots.records import unpack_records
from journal.space import Space
from journal.storage.log import trimmed_write
from journal.storage.memory import MemoryStorage
from synod.testing.sim.edge import DirectConnector, SimConnection, SimConnector
from synod.testing.sim.world import World

HOLDERS_RULE = "a lock has at most one sure holder, also across a restore"
TOKENS_RULE = "fencing tokens rise, also across a restore"
REVISIONS_RULE = "a restored history begins above all earlier ones, on every node"
PROGRESS_RULE = "locks are taken again after a restore"

WALL_S = 1_800_000_000
PAUSE_S_MIN = 2.0
"""Stands for ``old_leases.PAUSE_MS_MIN``."""
SHORT_TTLS_S, SESSION_TTL_S = (1.0, 2.0), 5.0
CLOCK_ERRORS_S = (0, 0, 0, -200, -86_400, 3_600, 30_000_000)
CONFIG = ClientConfig(attempt_timeout_s=0.5, timeout_s=2.0, replaced_after_s=1.0)
PLACES = range(-1, -8, -1)
SESSION_LOCKS = (b"a", b"b", b"c")
"""Several, so that one is often free in a backup, and held when the cluster is lost."""
PROGRESS_S = 90.0


class Backup(NamedTuple):
    header: Header
    storage: MemoryStorage


class Witnesses:
    """What the clients believe, in all histories."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._holders: dict[tuple[bytes, int], Lease] = {}
        self._tokens: dict[bytes, int] = {}
        self.highest_revision = 0
        self.taken = trio.Event()

    @contextmanager
    def holding(self, name: bytes, place: int, token: int, lease: Lease) -> Iterator[None]:
        world = self._world
        world.log(0, f"c{-place} holds {name.decode()} with token {token} and lease {lease.id}")
        self.highest_revision = max(self.highest_revision, token)
        if lease.sure:
            for (other_name, other), earlier in self._holders.items():
                if other_name == name and earlier.sure:
                    world.violate(HOLDERS_RULE, f"c{-place} and c{-other} hold {name!r}")
            if token <= self._tokens.get(name, 0):
                world.violate(TOKENS_RULE, f"c{-place} has {token}, after {self._tokens[name]}")
            self._tokens[name] = token
            self.taken.set()
        self._holders[name, place] = lease
        try:
            yield
        finally:
            self._holders.pop((name, place), None)

    def excuse_unknown(self, known: Space) -> None:
        """Forget the holders that a restore cannot cover: longer than its pause, and not in its backup."""
        for holder, lease in list(self._holders.items()):
            if lease.ttl_s > PAUSE_S_MIN and lease.id not in known.leases:
                del self._holders[holder]


class _NoPin(Pin):
    def observe(self, cluster: str, history: str) -> None:
        pass


class _Connector(SimConnector):
    def __init__(self, world: World, place: int, pin: Pin) -> None:
        super().__init__(world, place)
        self.pin = pin

    async def connect(self, endpoint: str) -> Connection:
        connection = await super().connect(endpoint)
        assert isinstance(connection, SimConnection)
        connection._local._pin = self.pin
        return connection


async def restore_repeatedly(world: World) -> None:
    rng, witnesses = world.rng("restores"), Witnesses(world)
    backups: list[Backup] = []
    last_first = 0
    with patch.object(old_leases, "PAUSE_MS_MIN", int(PAUSE_S_MIN * 1000)):
        async with trio.open_nursery() as nursery:
            for place in PLACES:
                nursery.start_soon(_run_client, world, place, witnesses)
            has_had_wrong_clock = False
            for _ in range(rng.randint(2, 3)):
                await _await_a_holder(world, witnesses)
                if not backups or rng.random() < 0.5:
                    backups.append(await _save(world))
                await trio.sleep(rng.uniform(1.0, 3.0))
                backup, error_s = rng.choice(backups), rng.choice(CLOCK_ERRORS_S)
                if clock_problem(backup.header, WALL_S + world.now + error_s):
                    error_s = 0  # the operator sets it
                # Another machine knows of no earlier restore, which is safe only with right clocks.
                has_had_wrong_clock |= error_s != 0
                earlier = last_first if has_had_wrong_clock or rng.random() < 0.3 else 0
                for place in rng.sample(PLACES, 3):
                    links = [link for node in world.hosts for link in ((place, node), (node, place))]
                    world.after(rng.uniform(0.0, SESSION_TTL_S), world.network.cut(links))
                witnesses.excuse_unknown(Space.load(backup.storage))
                last_first = _restore(world, backup, error_s, earlier, witnesses, rng)
                witnesses.taken = trio.Event()
            world.heal()
            await _await_a_holder(world, witnesses)
            await trio.sleep(SESSION_TTL_S)
            nursery.cancel_scope.cancel()


async def _await_a_holder(world: World, witnesses: Witnesses) -> None:
    with trio.move_on_after(PROGRESS_S / 3):
        await witnesses.taken.wait()
        return
    world.heal()
    with trio.move_on_after(PROGRESS_S):
        await witnesses.taken.wait()
        return
    world.violate(PROGRESS_RULE, f"none within {PROGRESS_S:g} s")


async def _save(world: World) -> Backup:
    endpoints = [host.endpoint for host in world.hosts.values()]
    async with connect(endpoints, connector=DirectConnector(world), rng=world.rng("backup")) as journal:
        while True:
            storage, headers = MemoryStorage(), []
            with suppress(JournalError):
                async with aclosing(journal.snapshot()) as parts:
                    async for part in parts:
                        headers.append(part.header)
                        storage.write_now(unpack_records(part.records), sync=True)
                storage.write_now([trimmed_write(headers[0].slot)], sync=True)
                world.log(0, f"BACKUP at revision {headers[0].revision}")
                return Backup(headers[0]._replace(time_ms=int((WALL_S + world.now) * 1000)), storage)
            await trio.sleep(0.2)


def _restore(
    world: World, backup: Backup, error_s: int, earlier: int, witnesses: Witnesses, rng: random.Random
) -> int:
    """Replace each node's directory, as ``synod snapshot restore --only`` does; return the first revision."""
    header, firsts, is_one_command = backup.header, set[int](), rng.random() < 0.4
    for host in world.hosts.values():
        witnesses.highest_revision = max(
            witnesses.highest_revision, host.node.space.revision if host.node else 0
        )
        host.kill(power=True)
    for host in world.hosts.values():
        host.memory = MemoryStorage()
        host._make_folder()
        writes = [trimmed_write(restore.first_slot(header.slot))]
        if is_one_command or restore.gets_data(host.number, world.hosts):
            now = WALL_S + world.now + error_s + (0 if is_one_command else host.number - 1)
            firsts.add(first := restore.next_revision(header, now, earlier))
            writes += restore.past(backup.storage, header.revision, first - header.revision)
        host.memory.write_now(writes, sync=True)
        world.after(rng.choice((0.0, 0.0, 1.5)), host.start_if_down)
    world.log(0, f"RESTORED revision {header.revision} as {sorted(firsts)}, with a clock {error_s:+} s off")
    if len(firsts) > 1 or min(firsts) <= witnesses.highest_revision:
        world.violate(REVISIONS_RULE, f"it begins at {sorted(firsts)}, after {witnesses.highest_revision}")
    return max(firsts)


async def _run_client(world: World, place: int, witnesses: Witnesses) -> None:
    """Run a client that starts again after any error, as a supervised program does."""
    rng, endpoints = world.rng(f"client/{place}"), [host.endpoint for host in world.hosts.values()]
    contend = _contend_by_recipe if place in PLACES[:2] else _contend_by_session
    is_pinned = contend is _contend_by_recipe or rng.random() < 0.2
    while True:
        connector = _Connector(world, place, Pin() if is_pinned else _NoPin())
        with suppress(JournalError, OfferRejected):
            async with connect(endpoints, connector=connector, config=CONFIG, rng=rng) as journal:
                await contend(journal, place, witnesses, rng)
        await trio.sleep(0.2)


async def _contend_by_recipe(journal: Journal, place: int, witnesses: Witnesses, rng: random.Random) -> None:
    while True:
        async with recipes.lock(journal, b"recipe", ttl_s=rng.choice(SHORT_TTLS_S)) as held:
            with witnesses.holding(b"recipe", place, held.revision, held.lease):
                await trio.sleep(rng.choice((0.3, 3.0)))


async def _contend_by_session(journal: Journal, place: int, witnesses: Witnesses, rng: random.Random) -> None:
    """Create a key if it is absent, again and again with one lease, and trust it while that is renewed."""
    async with journal.lease(SESSION_TTL_S, revoke=False) as lease:
        while True:
            await trio.sleep(rng.uniform(0.1, 0.4))
            name = rng.choice(SESSION_LOCKS)
            try:
                token = await journal.offer(Offer((Put(name, b"", lease.id),), expect=((name, 0),)))
            except OfferRejected, LeasesPaused:
                continue
            with witnesses.holding(name, place, token, lease):
                await trio.sleep(rng.choice((0.2, 0.2, 0.2, 15.0)))
            await journal.offer(Offer((Delete(name),), expect=((name, token),)))
