"""Faults. Each is a context manager that takes its victim, and heals it at its end."""

from contextlib import asynccontextmanager, suppress
from typing import NamedTuple

import trio

from journal.errors import JournalError
from journal.paxos.changes import AddLearner, Promote, Remove
from tests.journal.node.cluster import endpoint_of

FOR_GOOD = 0.2
"""The share of faults that stay, where the victim can be spared."""
AIMED = 0.3
"""The share of machines' faults that go to the one with the volume."""
LONG_S, LONG_SHARE = 2_000, 0.03
OF_THREE_NODES = {"dead_node", "split", "replaced_server"}


class Kind(NamedTuple):
    harm: object
    victims: str
    parts: set
    """Of the victim. Each part has one fault at a time."""


KINDS = {}


def fault(victims, *parts):
    def register(harm):
        KINDS[harm.__name__] = Kind(asynccontextmanager(harm), victims, set(parts))

    return register


@fault("journal", "nodes")
async def outage(site, rng):
    nodes = site.nodes
    count = len(nodes.storages)
    killed = rng.sample(sorted(nodes.storages), rng.randint(count // 2 + 1, count))
    for number in killed:
        await nodes.kill(number)
    yield
    await nodes.start(*killed)


@fault("journal", "nodes")
async def dead_node(site, rng):
    nodes = site.nodes
    await nodes.kill(number := rng.choice(sorted(nodes.storages)))
    yield
    await nodes.start(number)


@fault("journal", "nodes")
async def split(site, rng):
    """Clients reach every node, and no node reaches another."""
    for node in site.nodes.nodes.values():
        site.nodes.isolate(node)
    yield
    site.nodes.network.cut.clear()


@fault("journal", "nodes")
async def replaced_server(site, rng):
    """Node 1 stays, because a client that was cut off must know one of the members."""
    nodes = site.nodes
    old, new = rng.choice(sorted(nodes.storages)[1:]), max(nodes.storages) + 1
    await nodes.kill(old)
    yield
    await nodes.join(new)
    changes = [Remove(old), AddLearner(new, endpoint_of(new)), Promote(new)]
    async with site.client() as journal:
        with trio.fail_after(300):
            while changes:
                await trio.sleep(2)
                with suppress(JournalError):
                    await journal.change_members(changes[0])
                    del changes[0]
    del nodes.storages[old]


@fault("journal", "clocks")
async def wrong_clock(site, rng):
    skew_s = rng.choice((-1, 1)) * rng.uniform(2, 20) * 3_600
    host = rng.choice((rng.choice(site.machines), rng.choice(site.machines + site.schedulers), None))
    if host:
        host.skew_s = skew_s
    else:
        site.nodes.skews_s[rng.choice(sorted(site.nodes.storages))] = skew_s
    site.tell(f"the clock of {host.name if host else 'a node'} is off by {skew_s:.0f} s")
    yield
    site.nodes.skews_s.clear()
    if host:
        host.skew_s = 0


@fault("balancers", "process")
async def dead_balancer(balancer, rng):
    balancer.process.kill()
    yield
    balancer.start()


@fault("schedulers", "process")
async def dead_scheduler(scheduler, rng):
    scheduler.process.kill()
    yield
    scheduler.start()


@fault("schedulers", "link")
async def late_offers(scheduler, rng):
    scheduler.link.delay_s = rng.uniform(1, 30)
    yield
    scheduler.link.delay_s = 0


@fault("machines", "link")
async def cut_link(machine, rng):
    machine.link.is_cut = True
    yield
    machine.link.is_cut = False


@fault("machines", "agent")
async def dead_agent(machine, rng):
    machine.process.kill()
    yield
    await machine.process.ended.wait()
    machine.start_agent()


@fault("machines", "engine")
async def hung_engine(machine, rng):
    machine.engine.become("hung")
    yield
    machine.engine.become("up")


@fault("machines", "engine")
async def dead_engine(machine, rng):
    machine.engine.become("down")
    if not machine.engine.has_live_restore:
        machine.engine.lose_containers(rng.choice((0, 143)))  # a program may exit with 0 at SIGTERM
    yield
    machine.engine.become("up")


@fault("machines", "agent", "engine")
async def dead_agent_and_engine(machine, rng):
    async with KINDS["dead_agent"].harm(machine, rng):
        await machine.process.ended.wait()
        async with KINDS["dead_engine"].harm(machine, rng):
            yield


@fault("machines", "disk")
async def hung_disk(machine, rng):
    machine.disk = "hung"
    yield
    machine.disk, machine.is_frozen = "up", False


@fault("machines", "disk")
async def dead_disk(machine, rng):
    machine.disk = "dead"
    yield
    machine.disk = "up"


@fault("machines", "disk")
async def short_disk(machine, rng):
    machine.is_disk_short = True
    yield
    machine.is_disk_short = False


@fault("machines", "agent", "engine")
async def power_cut(machine, rng):
    machine.cut_power()
    yield
    await machine.process.ended.wait()
    machine.boot()
    if not machine.link.is_cut and rng.random() < 0.5:  # its network comes up late
        machine.link.is_cut = True
        await trio.sleep(30)
        machine.link.is_cut = False


@fault("machines", "agent", "engine")
async def reboot(machine, rng):
    await machine.shut_down()
    yield
    await machine.process.ended.wait()
    machine.boot()


class Faults:
    def __init__(self, site, rng):
        self._site, self._rng = site, rng
        self._harmed = {}
        self.healing = trio.Event()
        """Set it to end the faults that stay."""

    def _can_stay(self, name, victim):
        site = self._site
        if victim is site:  # beside a single node, a new process cannot tell which clock is wrong
            return name in ("dead_node", "wrong_clock") and len(site.nodes.storages) > 1
        return victim in site.schedulers[1:] or (victim in site.machines and victim not in site.spared)

    async def inject(self, name):
        """Return when the fault is over, or has begun if it stays."""
        site, rng, kind = self._site, self._rng, KINDS[name]
        victim = site if kind.victims == "journal" else rng.choice(getattr(site, kind.victims))
        if kind.victims == "machines" and rng.random() < AIMED:
            victim = max(site.machines, key=lambda machine: len(machine.engine.data))
        stays = self._can_stay(name, victim) and rng.random() < FOR_GOOD
        seconds = rng.choice((3, 20, 20, 60, 120, 400)) * rng.uniform(0.7, 1.4)
        if rng.random() < LONG_SHARE:
            seconds = LONG_S
        if (harmed := self._harmed.setdefault(victim, set())) & kind.parts:
            return
        harmed |= kind.parts
        what = name if victim is site else f"{name} of {victim.name}"
        site.counts["faults"] += 1

        async def harm():
            site.tell(f"FAULT {what}{', for good' * stays}")
            site.disturbed_at = trio.current_time()
            async with kind.harm(victim, rng):
                if stays:
                    await self.healing.wait()
                else:
                    await trio.sleep(seconds)
            harmed.difference_update(kind.parts)
            site.disturbed_at = trio.current_time()
            site.tell(f"FAULT {what} is over")

        if stays:
            site.nursery.start_soon(harm)
        else:
            await harm()
