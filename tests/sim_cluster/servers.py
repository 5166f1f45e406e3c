"""The hosts of schedulers and balancers."""

from functools import partial
from unittest.mock import patch

from balancer.loop import Balancing
from cluster.feed import share
from journal.program.logs import get_logger
from schedulers.main import controllers
from tests.sim_cluster.haproxy import Haproxy
from tests.sim_cluster.host import Host
from tests.sim_cluster.network import Process
from tests.support.controllers import run_controllers


class Server(Host):
    def __init__(self, site, name):
        super().__init__(site, name)
        self.start()

    def start(self):
        self.process = Process(self, self._run)


class Scheduler(Server):
    async def _run(self, process):
        async with process.connect() as journal, process.clock(journal) as clock:
            await clock.certain.wait()
            await run_controllers(journal, controllers(), seed=self.site.rng.getrandbits(64), wall=clock.now)


class Balancer(Server):
    """Its HAProxy outlives its process."""

    def __init__(self, site, name):
        super().__init__(site, name)
        self.haproxy = Haproxy(site.listening_at, partial(site.notify, self, "request"))
        site.nursery.start_soon(self.haproxy.take_requests)

    async def _run(self, process):
        (folder := self.site.path / self.name).mkdir(exist_ok=True)
        async with process.connect() as journal, share(journal) as feed:
            with patch("balancer.loop.Haproxy", lambda _folder: self.haproxy):
                log = get_logger(at=self.name)
                balancing = Balancing(journal, feed, folder, self.name, "0.0.0.0", log, meter=self.haproxy)
            await balancing.run(lambda: None)
