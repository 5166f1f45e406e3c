"""Faults. Each is a context manager that takes its victim, and heals it at its end."""

from contextlib import asynccontextmanager
from typing import NamedTuple

import trio

FOR_GOOD = 0.2
"""The share of faults that stay, where the victim can be spared."""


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
async def outage(nodes, rng):
    count = len(nodes.storages)
    killed = rng.sample(sorted(nodes.storages), rng.randint(count // 2 + 1, count))
    for number in killed:
        await nodes.kill(number)
    yield
    await nodes.start(*killed)


@fault("journal", "nodes")
async def dead_node(nodes, rng):
    await nodes.kill(number := rng.choice(sorted(nodes.storages)))
    yield
    await nodes.start(number)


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
        machine.engine.lose_containers(143)
    yield
    machine.engine.become("up")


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

    async def inject(self, name):
        """Return when the fault is over, or has begun if it stays."""
        site, rng, kind = self._site, self._rng, KINDS[name]
        victim = site.nodes if kind.victims == "journal" else rng.choice(getattr(site, kind.victims))
        stays = victim in site.machines and victim not in site.spared and rng.random() < FOR_GOOD
        seconds = rng.choice((3, 20, 20, 60, 120, 400)) * rng.uniform(0.7, 1.4)
        if (harmed := self._harmed.setdefault(victim, set())) & kind.parts:
            return
        harmed |= kind.parts
        what = name if victim is site.nodes else f"{name} of {victim.name}"
        site.counts["faults"] += 1

        async def harm():
            site.tell(f"FAULT {what}{', for good' * stays}")
            async with kind.harm(victim, rng):
                if stays:
                    await self.healing.wait()
                else:
                    await trio.sleep(seconds)
            harmed.difference_update(kind.parts)
            site.tell(f"FAULT {what} is over")

        if stays:
            site.nursery.start_soon(harm)
        else:
            await harm()
