"""Full disks without any other fault, so that the cluster's availability can be checked precisely.

When disks fill among other faults (``faults.full_disk``), only safety and progress after healing are checked.
"""

import random

import trio

from journal.errors import SpaceFull
from journal.offers import Delete, Offer, Put
from synod.history.client import RecordingClient
from tests.sim.options import FAULTS
from tests.sim.workload import connect_client
lazy from synod.testing.sim.host import Host
lazy from tests.sim.world import World

NOTICE_S = 1.5
"""Time for a node to notice a full disk; it checks every second."""
ANSWER_S = 2.5
REFILL_S = 0.02
PUTS = 40
GOES_ON = "a minority of full disks stops no offer"
REFUSES = "a majority of full disks refuses puts, and takes deletes"


async def fill_disks(world: World, rng: random.Random) -> None:
    """Fill a minority of the disks, sometimes a majority as well; then free the space."""
    if any(getattr(world.options, name) for name in FAULTS if name != "fill_disks_s"):
        return  # a setting has enabled other faults
    hosts = rng.sample(list(world.hosts.values()), len(world.hosts))
    if rng.random() < world.options.crash_leader:
        hosts.sort(key=lambda host: not _leads(host))
    minority = (len(hosts) - 1) // 2
    async with connect_client(world, -rng.randrange(1_000, 10**9)) as journal:
        client = RecordingClient(journal, world.recorder, f"filler-{world.now:.3f}")
        _fill(world, hosts[:minority], rng)
        await _expect_progress(world, client)
        if rng.random() < 0.6:
            _fill(world, hosts[minority : rng.randint(minority + 1, len(hosts))], rng)
            await _expect_refusal(world, client)
    for host in hosts:
        if host.lives > 1 or not host.is_up:
            world.violate("a full node keeps its reserve", f"node {host.number} ran out of space")
        host.make_space()
    await _expect_caught_up(world)


def _leads(host: Host) -> bool:
    return host.node is not None and host.node.parts.leader_state.leads


def _fill(world: World, hosts: list[Host], rng: random.Random) -> None:
    for host in hosts:
        if host.life is not None:
            left = int(world.options.disk_reserve_bytes * rng.choice((0.4, 0.6, 0.9)))
            host.life.disk.memory.capacity_bytes = host.life.disk.memory.size_bytes() + left
            world.log(host.number, f"{left} bytes are left on the disk")


async def _expect_progress(world: World, client: RecordingClient) -> None:
    """Check that puts succeed while a minority of disks is full, even beyond those disks' reserved space."""
    value = bytes(world.options.disk_reserve_bytes // PUTS)
    alarms: set[str] = set()
    for number in range(PUTS):
        outcome = await client.offer(Offer((Put(b"filler", b"%d" % number + value),)), timeout_s=ANSWER_S)
        if not isinstance(outcome, int):
            world.violate(GOES_ON, repr(outcome))
        await trio.sleep(NOTICE_S / PUTS)
        leaders = [host.node for host in world.hosts.values() if host.node is not None and _leads(host)]
        alarms.update(alarm.text for leader in leaders for alarm in leader.alarms())
    if not any("fault tolerance is reduced" in alarm for alarm in alarms):
        world.violate("the leader reports full disks", str(sorted(alarms)))


async def _expect_refusal(world: World, client: RecordingClient) -> None:
    for _ in range(int(NOTICE_S / REFILL_S)):
        for host in world.hosts.values():  # a compaction may have freed space
            if host.life is not None and (memory := host.life.disk.memory).capacity_bytes is not None:
                full_at = memory.size_bytes() + int(world.options.disk_reserve_bytes * 0.9)
                memory.capacity_bytes = min(memory.capacity_bytes, full_at)
        await trio.sleep(REFILL_S)
    outcome = await client.offer(Offer((Put(b"filler", b"refused"),)), timeout_s=ANSWER_S)
    if not isinstance(outcome, SpaceFull):
        world.violate(REFUSES, f"a put: {outcome!r}")
    outcome = None
    with trio.move_on_after(ANSWER_S / 2):
        outcome = await client.offer(Offer((Delete(b"filler"),)))
    if not isinstance(outcome, int):
        world.violate(REFUSES, f"a delete: {outcome!r}")


async def _expect_caught_up(world: World) -> None:
    slot = world.watch.applied
    await trio.sleep(NOTICE_S)
    with trio.move_on_after(30 * world.options.election_timeout_s) as scope:
        for host in world.hosts.values():
            while host.node is None or host.node.space.applied < slot:  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.05)
    if scope.cancelled_caught:
        world.violate("a node that has room again catches up", f"node {host.number} is not at slot {slot}")
