"""Storage faults at rest: corruption of correctly written records, and the loss of a whole disk.

They hit at most ``spoiled_max`` nodes per run, always the same minority. A disk's content before the fault
is saved (``Host.earlier_accepted``) for the checker that counts how many disks held a value.
"""

import random

import trio

from journal.storage.records import (
    ACCEPTED,
    BINDING,
    CURRENT,
    ENDED,
    HISTORY,
    IDENTIFIER,
    IDENTITY,
    LEASE,
    MEMBERSHIP,
    MEMBERSHIP_COPY,
    OUTCOME,
    PEER,
    PROMISED,
    PROMISED_COPY,
    RECENT,
    SESSION,
    SPANS,
    STAGED,
    STATE,
    SUMMARY,
    TRANSFER,
    TRIMMED,
    family_end,
)
lazy from synod.testing.sim.host import Host
lazy from tests.sim.world import World

PARTNERS = {
    ACCEPTED: IDENTIFIER,
    IDENTIFIER: ACCEPTED,
    PROMISED: PROMISED_COPY,
    PROMISED_COPY: PROMISED,
    MEMBERSHIP: MEMBERSHIP_COPY,
    MEMBERSHIP_COPY: MEMBERSHIP,
}
"""Redundant record pairs. The format detects the loss of one record of a pair, but does not promise to
detect the loss of both (``journal.storage.log``)."""

FAMILIES = (
    *((ACCEPTED, IDENTIFIER) * 4),
    *((PROMISED, PROMISED_COPY, MEMBERSHIP, MEMBERSHIP_COPY) * 2),
    *((STATE, CURRENT, HISTORY, ENDED, OUTCOME, RECENT, SESSION, LEASE, BINDING, SPANS)),
    *((IDENTITY, PEER, TRIMMED, STAGED, TRANSFER)),
)


def may_damage(world: World, host: Host) -> bool:
    if host.is_disk_damaged:
        return True
    options = world.options
    # Stay a minority even if a setting shrank the cluster. With membership changes, one node is a minority
    # of the smallest possible configuration.
    most = min(options.spoiled_max, 1 if options.members_s else (options.nodes - 1) // 2)
    return sum(other.is_disk_damaged for other in world.hosts.values()) < most


def victim(world: World, rng: random.Random) -> Host | None:
    """Return a host whose disk may be damaged without exceeding a minority, or None if there is none."""
    hosts = [host for host in world.hosts.values() if may_damage(world, host) and not host.is_lost]
    damaged = [host for host in hosts if host.is_disk_damaged]
    return rng.choice(damaged or hosts) if hosts else None


async def damage(world: World, rng: random.Random) -> None:
    """Corrupt a few records. Usually also restart the node, since its in-memory state would mask that."""
    host = victim(world, rng)
    if host is None or host.is_paused:
        return
    memory = host.life.disk.memory if host.life is not None else host.memory
    host.is_disk_damaged = True
    if rng.random() < 0.08:
        keys = list(memory._shown)
        if keys:
            first = rng.randrange(len(keys))
            host.remember_disk()
            host.bad_block = keys[first], keys[min(len(keys) - 1, first + rng.randrange(20))]
            world.log(host.number, f"a block is unreadable: {host.bad_block}")
    else:
        for _ in range(rng.choice((1, 1, 2, 4))):
            _corrupt_record(host, memory, rng)
    if host.is_up and rng.random() < 0.6:
        host.kill(power=rng.random() < 0.5)
        host.restart_later()


def _corrupt_record(host: Host, memory: object, rng: random.Random) -> None:
    from journal.storage.memory import MemoryStorage

    assert isinstance(memory, MemoryStorage)
    family = rng.choice(FAMILIES)
    if family == SPANS and len(memory._durable) % 2:  # without a draw, which would change every seed's run
        family = SUMMARY if any(memory._durable.irange(SUMMARY)) else SPANS
    keys = list(memory._durable.irange(family, family_end(family), inclusive=(True, False)))
    if not keys:
        return
    keys = keys[-24:]  # the newest, which are most likely to be read
    key = rng.choice(keys)
    host.remember_disk()
    fate = rng.random()
    partner = PARTNERS.get(family)
    changed: list[tuple[bytes, bytes | None]]
    if fate < 0.25 and partner is not None and partner + key[1:] in memory._durable:
        changed = [(key, None)]
        what = "is lost"
    elif fate < 0.4 and family in (ACCEPTED, IDENTIFIER):
        other = rng.choice(keys)
        changed = [(key, memory._durable[other]), (other, memory._durable[key])]
        what = f"changes places with {other.hex()}"
    else:
        sealed = bytearray(memory._durable[key])
        bit = rng.randrange(8 * len(sealed))
        sealed[bit // 8] ^= 1 << bit % 8
        changed = [(key, bytes(sealed))]
        what = f"has bit {bit} flipped"
    host.world.log(host.number, f"DAMAGE {key[:1].decode()} {key[1:33].hex()} {what}")
    for place in (memory._durable, memory._shown):
        if place is memory._shown and memory._views:
            memory._shown = place = place.copy()
        for name, value in changed:
            if value is None:
                place.pop(name, None)
            elif name in place:
                place[name] = value


async def wipe(world: World, rng: random.Random) -> None:
    """Lose a whole disk. The node either stays down until it is replaced, or is mistakenly restarted on an
    empty disk under its old id; its peers must then recognize the new incarnation and refuse it."""
    host = victim(world, rng)
    if host is None or host.is_paused:
        return
    returns = world.options.wiped_returns
    if returns and not all(other.has_met(host) for other in world.hosts.values() if other is not host):
        return  # a peer that never met it cannot detect this; see ``journal.node.membership.incarnations``
    host.is_disk_damaged = True
    host.kill(power=True)
    host.wipe()
    if returns:
        host.restart_later()


async def put_back(world: World, rng: random.Random) -> None:
    """Copy a disk, and later roll it back to that copy. The first peer that the node contacts must detect the
    rollback, so this happens only if every peer has durably recorded that the node had progressed further."""
    host = victim(world, rng)
    if host is None or host.has_lost_promises:
        return
    copy = (host.life.disk.memory if host.life is not None else host.memory).crashed()
    await trio.sleep(rng.uniform(0.2, 8.0) * world.options.election_timeout_s)
    others = [other for other in world.hosts.values() if other is not host]
    if host.is_lost or host.has_lost_promises or host.is_paused or not may_damage(world, host):
        return
    if not all(other.would_detect_rollback(host, copy) for other in others):
        return
    host.is_disk_damaged = True
    host.kill(power=True)
    host.put_back(copy)
    host.restart_later()
