"""Liveness mode: only a majority is healed, and it must commit.

The other nodes keep their faults from the fault phase, and get new permanent ones. The idea is
TigerBeetle's: healing everything hides each bug that a restart or a restored link would cure.
"""

import random

from synod.testing.sim.faults import leader_of
from tests.sim import members
from tests.sim.faults import DROPPED_TYPES
lazy from synod.testing.sim.host import Host
lazy from tests.sim.world import World

RULE = "a healthy majority commits"
LASTING = ("down", "paused", "hung disk", "hung disk", "slow disk", "full disk", "cut", "cut", "picky")


def choose_minority(world: World, rng: random.Random) -> list[Host]:
    """Return the nodes that stay faulty: those with damaged disks, often the leader, and others."""
    # While members change, one is a minority of every membership.
    size = 1 if world.options.members_s else (world.options.nodes - 1) // 2
    hosts = [
        host
        for host in world.hosts.values()
        if host.is_disk_damaged or host.number in members.now(world).nodes
    ]
    rng.shuffle(hosts)
    leader = leader_of(world) if rng.random() < 0.8 else None
    hosts.sort(key=lambda host: (not host.is_disk_damaged, host is not leader))
    return hosts[:size]


def add_lasting_faults(world: World, host: Host, rng: random.Random) -> None:
    world.holders_are_cut_off |= world.options.one_address or leader_of(world) in (host, None)
    for fault in rng.sample(LASTING, rng.choice((1, 1, 2))):
        peers = [number for number in world.hosts if number != host.number]
        peers = rng.sample(peers, rng.randint(1, len(peers)))
        outgoing = [(host.number, peer) for peer in peers]
        incoming = [(peer, host.number) for peer in peers]
        links = rng.choice((outgoing, incoming, outgoing + incoming))
        detail = ""
        if fault == "cut":
            world.network.cut(links)
            detail = str(links)
        elif fault == "picky":
            kinds = rng.choice(DROPPED_TYPES)
            world.network.lose_kinds(links, kinds)
            detail = f"{[kind.__name__ for kind in kinds]} {links}"
        elif host.life is None:
            continue
        elif fault == "down":
            host.kill(power=rng.random() < 0.5)
        elif fault == "paused":
            host.pause()
        elif fault == "hung disk":
            host.life.disk.hang()
        elif fault == "slow disk":
            host.life.disk.sync_s = rng.choice((1, 5, 20)) * world.options.election_timeout_s
        else:
            memory = host.life.disk.memory
            memory.capacity_bytes = memory.size_bytes() + world.options.disk_reserve_bytes * 9 // 10
        world.log(host.number, f"LASTING {fault} {detail}")
