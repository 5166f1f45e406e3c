"""The simulated cluster: nodes, schedulers, balancers and machines."""

from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
import trio

from cluster.controller.runtime import Runtime
from cluster.feed import share
from journal.security.vault import Vault
from synod.api.cloudwatch.health_alarms import HealthAlarms
from synod.testing.sim.determinism import hurry, sleep
from tests.agent.world import World
from tests.api.virtual import api_process
from tests.journal.node.cluster import Cluster
from tests.sim_cluster.host import Host, hide_host
from tests.sim_cluster.machine import Machine
from tests.sim_cluster.network import Process
from tests.sim_cluster.restic import Repository
from tests.sim_cluster.servers import Balancer, Scheduler

TICK_S = 1.0
START = 86_400
"""A time of 0 means "never" in many records."""


class Site(World):
    """``tell`` takes a line of the run's story. ``observers`` hear what engines and HAProxies do."""

    def __init__(self, nursery, path, rng, tell, patch, *, node_count, machine_count, is_balanced):
        # Heartbeats at the usual pace would be nearly all that a virtual hour costs.
        patch.setattr("journal.node.loop.IDLE_TICK_S", TICK_S)
        patch.setattr("journal.node.lease.clock.STALL_S", 2 * TICK_S)
        nodes = Cluster(nursery, node_count, tick_interval_s=TICK_S)
        nodes.paxos_defaults = {"heartbeat_interval_s": TICK_S, "election_timeout_s": 3 * TICK_S}
        nodes.has_links = True
        super().__init__(nursery, nodes, path.resolve())
        self.rng, self.tell, self.patch = rng, tell, patch
        self.vault, self.repository = Vault.make(path / "identity"), Repository(rng)
        self.observers, self.counts = [], Counter()
        self.disturbed_at = 0
        """When a fault last began or ended."""
        self.machines = [Machine(self, f"m{number}") for number in range(machine_count)]
        self.schedulers = [Scheduler(self, f"s{number}") for number in range(rng.randint(1, 2))]
        self.balancers = [Balancer(self, f"b{number}") for number in range(rng.randint(1, 2) * is_balanced)]
        patch.setattr("balancer.probes.check", self._check)
        by_folder = {machine.folder: machine for machine in self.machines}
        patch.setattr("agent.disk.ballast.room", lambda path, gauge: by_folder[Path(path)].room(gauge))
        patch.setattr("agent.backups.orders.Restic", self.repository.open)

    @property
    def has_majority(self):
        return 2 * len(self.nodes.nodes) > len(self.nodes.storages) and not self.nodes.network.cut

    @property
    def is_scheduling(self):
        return self.has_majority and any(host.is_in_touch and not host.skew_s for host in self.schedulers)

    @property
    def spared(self):
        """The machines whose faults all pass. They have room for every service."""
        return self.machines[:2]

    def client(self, config=None):
        self.clients += 1
        return Process(Host(self, "api"), lambda process: process.ended.wait()).connect(config)

    def observe(self, machine, event, container):
        self.counts[f"{event}s"] += 1
        how = f" by {container.cause}, code {container.exit_code}" if event == "end" else ""
        self.tell(f"{machine.name}: {event} of {container} ({container.variables['RELEASE']}){how}")
        self.notify(machine, event, container)

    def notify(self, host, event, container):
        for observer in self.observers:
            observer(host, event, container)

    def listening_at(self, address):
        engines = (machine.engine for machine in self.machines if machine.address == address[0])
        containers = (container for engine in engines for container in engine.by_id.values())
        return next((container for container in containers if container.port == address[1]), None)

    async def _check(self, _group, address, _gateway):
        await sleep(0.001)
        return "" if self.listening_at(address) else "L4CON"


@asynccontextmanager
async def running_site(seed, rng, tell, plant=lambda _patch: None, **shape):
    """Give a site whose agents are connected, and its API process."""
    hurry()
    await trio.sleep(START)
    with TemporaryDirectory(prefix="synod-sim-") as folder, pytest.MonkeyPatch.context() as patch:
        hide_host(patch, seed)
        plant(patch)
        async with trio.open_nursery() as nursery:
            site = Site(nursery, Path(folder), rng, tell, patch, **shape)
            await site.nodes.start()
            async with (
                site.client() as journal,
                share(journal) as site.feed,
                api_process(site, sweeps=False) as app,
            ):
                await site.until_connected(len(site.machines))
                api = app.api
                nursery.start_soon(
                    Runtime(
                        api.journal, site.feed, [HealthAlarms()], rng=api.rng, wall=api.wall, log=api.log
                    ).run
                )
                yield site, app
                nursery.cancel_scope.cancel()
