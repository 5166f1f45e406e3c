"""The simulated cluster: nodes, schedulers and machines."""

from collections import Counter
from pathlib import Path

from journal.node.turns import IDLE_TICK_S
from journal.security.vault import Vault
from schedulers.main import controllers
from tests.agent.world import World
from tests.journal.node.cluster import Cluster
from tests.sim_cluster.machine import Machine
from tests.sim_cluster.network import Link, Process
from tests.sim_cluster.restic import Repository
from tests.support.controllers import run_controllers


class Scheduler:
    def __init__(self, site, name):
        self.site, self.name, self.link = site, name, Link()
        self.start()

    def start(self):
        self.process = Process(self.site, self.link, self._run)

    async def _run(self, process):
        async with process.connect() as journal:
            await run_controllers(journal, controllers(), seed=self.site.rng.getrandbits(64))


class Site(World):
    """``tell`` takes a line of the run's story. ``observers`` hear what engines do, with the machine."""

    def __init__(self, nursery, path, rng, tell, patch):
        # Heartbeats at the usual pace would be nearly all that a virtual hour costs.
        nodes = Cluster(nursery, rng.choice((1, 1, 3)), tick_interval_s=IDLE_TICK_S)
        nodes.paxos_defaults = {"heartbeat_interval_s": 0.5, "election_timeout_s": 2.0}
        super().__init__(nursery, nodes, path.resolve())
        self.rng, self.tell = rng, tell
        self.vault, self.repository = Vault.make(path / "identity"), Repository(rng)
        self.observers, self.counts = [], Counter()
        self.machines = [Machine(self, f"m{number}") for number in range(rng.randint(3, 5))]
        self.schedulers = [Scheduler(self, f"s{number}") for number in range(rng.randint(1, 2))]
        by_folder = {machine.folder: machine for machine in self.machines}
        patch.setattr("agent.disk.ballast.room", lambda path, gauge: by_folder[Path(path)].room(gauge))
        patch.setattr("agent.backups.orders.Restic", self.repository.open)

    @property
    def has_majority(self):
        return 2 * len(self.nodes.nodes) > len(self.nodes.storages)

    @property
    def spared(self):
        """The machines whose faults all pass. They have room for every service."""
        return self.machines[:2]

    def client(self, config=None):
        self.clients += 1
        return Process(self, Link(), lambda process: process.ended.wait()).connect(config)

    def observe(self, machine, event, container):
        self.counts[f"{event}s"] += 1
        how = f" by {container.cause}, code {container.exit_code}" if event == "end" else ""
        self.tell(f"{machine.name}: {event} of {container} ({container.variables['RELEASE']}){how}")
        for observer in self.observers:
            observer(machine, event, container)
