"""One zone's lightweight agents, in one process: ``python -m scripts.bench.fleet.light DIR ZONE COUNT``.

Each is an agent's control loop with its own certificate, connections, lease and tails, and asks for the
members, the CAs and the time as a real one does. Its containers are entries of a dictionary. It has no
features, so no task subnet, and nothing that polls locally, so no ``ReachabilityMonitor`` with its one read
after a fault.
"""

import gc
import random
import sys
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NoReturn

import trio

from agent.control.loop import Agent
from agent.host.folder import AgentFolder
from agent.sessions.command import CannotRun
from agent.task_hooks import HookRunner
from cluster import keys
from cluster.keys import Kind
from cluster.records import ContainerInstance, attributes, resources
from journal.client import ClientConfig, Journal, connect
from journal.client.cert_renewal import POLLS_PER_S, QUIET_POLL_S, CertificateRenewer
from journal.errors import JournalError
from journal.model.heartbeats import Heartbeat
from journal.offers import Offer, Put
from journal.program.clock import unlisted_interval_s
from journal.program.logs import configure, get_logger
from journal.security.identity import identity
from journal.security.records import REVOKED, issued_key
from journal.security.registrar import Registrar
from journal.util.open_files import raise_limit
from schedulers.placement import ZONE_ATTRIBUTE
from scripts.bench.moto import CLUSTER
from synod.local import LocalCluster
from tests.support.agent.memory_runtime import MemoryRuntime

CPU, MEMORY_MIB = 16_384, 65_536
ZONES = ("a", "b", "c")
STARTING_MAX = 8
FOLDERS = Path("/run/agents")
"""In memory: on machines of their own, agents do not wait for each other's disks."""


async def _issue_identities(cluster: LocalCluster, instances: Sequence[str]) -> None:
    """Leave what joining leaves, on the disks and in the journal."""
    signer, offers = Registrar(cluster.identity("node-1")), []
    for instance in instances:
        who = identity(cluster.cluster_id, "agent", instance)
        described = signer.describe(signer.write(who, (), FOLDERS / instance / "identity"))
        assert described is not None
        offers.append(Offer((Put(issued_key(who.short), described[1].pack()),)))
    async with connect(cluster.endpoints, identity=cluster.identity("node-1")) as journal:
        await journal.offer_many(offers, timeout_s=None)


async def run_agent(
    cluster: LocalCluster, instance: str, zone: str, machines: int, task_status: trio.TaskStatus[None]
) -> None:
    home, config = FOLDERS / instance, ClientConfig(is_quiet=True)
    async with (
        connect(cluster.endpoints, identity=home / "identity", config=config) as journal,
        trio.open_nursery() as nursery,
    ):
        agent = _agent(journal, AgentFolder.open(home / "agent", CLUSTER, instance), zone)
        nursery.start_soon(agent.run, {})
        own = (kind.key(CLUSTER, instance) for kind in (Kind.BACKUP_RUN, Kind.PREPARATION))
        for prefix in (keys.NAMES, REVOKED, *own):  # what a real agent's features follow
            nursery.start_soon(_follow, journal, prefix)
        nursery.start_soon(_keep_identity, journal, machines)
        nursery.start_soon(_ask_for_the_time, journal, instance)
        await agent.presence.has_connected.wait()
        task_status.started()


def _agent(journal: Journal, folder: AgentFolder, zone: str) -> Agent:
    registration = ContainerInstance(
        registered_resources=resources(CPU, MEMORY_MIB), attributes=attributes({ZONE_ATTRIBUTE: zone})
    )
    return Agent(
        journal,
        folder,
        MemoryRuntime(time.time),
        registration,
        hooks=HookRunner(()),
        start_command=_refuse_command,
        replace_with_file=None,
        runtimes=("",),
        confinement=None,
        confines="",
        came_round=lambda: None,
        incarnation=uuid.uuid4().hex,
        wall=time.time,
        machine_wall=time.time,
        is_time_certain=lambda: True,
        rng=random.Random(),
        log=get_logger(),
    )


def _refuse_command(_wanted: object) -> NoReturn:
    raise CannotRun("a lightweight agent runs no commands")


async def _follow(journal: Journal, prefix: bytes) -> None:
    async with journal.tail(None, [prefix], snapshot=True) as tail:
        async for _message in tail:
            pass


async def _keep_identity(journal: Journal, machines: int) -> None:
    """At the steady rate from the start, so that a short measurement counts these rare calls."""
    await trio.sleep(random.uniform(0, max(QUIET_POLL_S, machines / POLLS_PER_S)))
    assert journal.credentials is not None
    await CertificateRenewer(journal.credentials, lambda: journal.endpoints, fleet=journal.fleet).run()


async def _ask_for_the_time(journal: Journal, instance: str) -> None:
    """The calls of ``Clock.run``, without its polling of the machine's own clock."""
    while True:
        for endpoint in journal.endpoints:
            with suppress(JournalError):
                await journal.heartbeat(endpoint, Heartbeat("agent", instance, is_listed=False))
        await trio.sleep(unlisted_interval_s(journal))


async def run_zone(cluster: LocalCluster, zone: str, count: int) -> None:
    instances = [uuid.uuid4().hex for _ in range(count)]
    await _issue_identities(cluster, instances)

    async def start_some() -> None:
        while instances:
            await nursery.start(run_agent, cluster, instances.pop(), zone, count * len(ZONES))

    async with trio.open_nursery() as nursery:
        for _ in range(STARTING_MAX):
            nursery.start_soon(start_some)


if __name__ == "__main__":
    configure(level="warning", form="kv")
    raise_limit(get_logger())
    gc.disable()  # a collection would pause a thousand machines together
    trio.run(run_zone, LocalCluster.load(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
