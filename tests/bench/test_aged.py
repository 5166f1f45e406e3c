"""The case ``aged``: its past lies where it measures, and leaves the live keys of a new journal."""

import pytest
import trio
from rich.console import Console

from journal.client import connect
from scripts.bench import rows, tls
from scripts.bench.aged import operations, past
from scripts.bench.aged.operations import OPERATIONS, Clients
from scripts.bench.bench import Bench
from synod.local import LocalCluster


def test_aged_includes_the_rows_beside_etcd():
    assert [name for name, _row in rows.chosen(["aged"])] == ["aged", "aged-etcd"]
    assert [name for name, _row in rows.chosen(["aged-etcd"])] == ["aged-etcd"]


@pytest.mark.slow
async def test_neither_the_past_nor_an_operation_leaves_a_key_or_a_lease(tmp_path, monkeypatch):
    monkeypatch.setattr(operations, "SCAN_KEYS", 0)
    cluster = LocalCluster.create(tmp_path, nodes=1)
    try:
        await trio.to_thread.run_sync(cluster.start)
        await trio.to_thread.run_sync(cluster.wait_ready)
        bench = Bench(cluster, None, tmp_path, 1, 1, b"value", Console(quiet=True))
        async with connect(cluster.endpoints) as journal:
            await past.age(bench, journal, 7 * past.GROUP_KEYS)
            with tls.channel(cluster.endpoints[0], None) as channel:
                clients = Clients(journal, channel, await journal.revision())
                for operation in OPERATIONS.values():
                    await operation(clients)
            keys = [key for key, _record in (await journal.scan(b"", b"")).items]
            assert [key for key in keys if not key.startswith(b"synod/")] == []
            assert (await journal.status()).leases == 0
    finally:
        cluster.stop()
