"""Context shared by all benchmark rows: both clusters, duration, number of rounds, and the common loads."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import trio
from rich.console import Console

from journal.client import connect
from journal.connection import LINEARIZABLE
from journal.rpc.client.connector import new_connector
from scripts.bench import etcd, h2load
from scripts.bench.etcd import Etcd
from scripts.bench.loads import KEYS, Client, Level, Wire, leader_connection, measure
from scripts.bench.nodes import check_nodes
from scripts.bench.results import Result
from synod.local import LocalCluster

BULK_MESSAGE_OFFERS = 100
BULK_INFLIGHT = 6_400
GET_KEY = b"bench/get"
SCAN_KEYS = 10_000
SCAN_VALUE_BYTES = 64
DELETIONS, DELETIONS_FULL = 200_000, 1_000_000


@dataclass(slots=True)
class Bench:
    """Everything a row needs. ``etcd`` is None where it is not installed: ours is then measured alone."""

    cluster: LocalCluster
    etcd: Etcd | None
    folder: Path
    seconds: float
    rounds: int
    value: bytes
    console: Console
    full: bool = False
    """Measure what takes long as well, or at full size."""
    moto: Path | None = None
    """moto's server, where it is not on the PATH."""
    keys: bytes = KEYS
    deletions: int = DELETIONS
    """The size of the past, in the cases ``aged`` and ``aged-etcd``."""

    @property
    def identity(self) -> Path | None:
        """The client certificate for our cluster; None: plaintext."""
        return None if self.cluster.tls == "off" else self.cluster.identity()

    @asynccontextmanager
    async def another(
        self, name: str, tls: str, node_args: Sequence[str] = (), transport: str = ""
    ) -> AsyncIterator[Bench]:
        """Start a further cluster, and give a ``Bench`` of it."""
        cluster = LocalCluster.create(self.folder / name, nodes=3, node_args=node_args, tls=tls)
        cluster.set_transport(transport or self.cluster.transport)
        try:
            await trio.to_thread.run_sync(cluster.start)
            await trio.to_thread.run_sync(cluster.wait_ready)
            yield replace(self, cluster=cluster)
            await trio.to_thread.run_sync(check_nodes, cluster)
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(cluster.stop)

    async def leader_endpoint(self) -> str:
        return self.cluster.endpoint(await self._leader())

    async def follower_endpoint(self) -> str:
        leader = await self._leader()
        return self.cluster.endpoint(next(node for node in self.cluster.nodes if node != leader))

    async def _leader(self) -> int:
        leader = await trio.to_thread.run_sync(self.cluster.leader)
        if leader is None:
            raise RuntimeError("our cluster has no leader")
        return leader

    async def our_load(self, endpoint: str, method: str, message: bytes, inflight: int) -> h2load.Load:
        return await h2load.run(
            endpoint, self.identity, method, message, inflight=inflight, seconds=self.seconds
        )

    async def etcd_load(
        self, method: str, message: bytes, inflight: int, *, at_leader: bool = True
    ) -> h2load.Load:
        assert self.etcd is not None
        leader = await trio.to_thread.run_sync(self.etcd.leader)
        endpoint = self.etcd.endpoints[leader if at_leader else leader - 1]
        return await h2load.run(
            endpoint, self.etcd.identity, method, message, inflight=inflight, seconds=self.seconds
        )

    async def etcd_puts(self, inflight: int, *, at_leader: bool = True) -> h2load.Load:
        return await self.etcd_load(etcd.PUT, etcd.put(GET_KEY, self.value), inflight, at_leader=at_leader)

    def processes(self, leader: int | None) -> dict[str, int]:
        pids = {
            ("leader" if name == f"node-{leader}" else name.replace("node", "follower")): pid
            for name, pid in self.cluster.running().items()
        }
        return {**pids, "load": os.getpid()}

    async def client_level(self, inflight: int) -> Level:
        """Concurrent ``offer()`` calls of one client, which coalesces them as it sees fit."""
        level = Level("client", inflight, 1)
        leader = await trio.to_thread.run_sync(self.cluster.leader)
        async with connect(self.cluster.endpoints, cluster=self.cluster.cluster_id) as journal:
            client = Client(journal, inflight, 1, self.value, await journal.revision(), self.keys)
            await measure(level, inflight, client.round, self.seconds, self.processes(leader))
        return level

    async def wire_level(self, inflight: int, a_message: int) -> Level:
        level = Level("wire", inflight, a_message)
        leader = await trio.to_thread.run_sync(self.cluster.leader)
        connector = new_connector(cluster=self.cluster.cluster_id)
        connection = await leader_connection(connector, self.cluster.endpoints)
        try:
            base = (await connection.get([], at=None, consistency=LINEARIZABLE)).revision
            workers = inflight // a_message
            wire = Wire(connection, workers, a_message, self.value, base, self.keys)
            await measure(level, workers, wire.round, self.seconds, self.processes(leader))
        finally:
            await connection.aclose()
            await connector.aclose()
        return level


Row = Callable[[Bench], Awaitable[list[Result]]]
"""A case: it measures, and returns its rows of the table."""
