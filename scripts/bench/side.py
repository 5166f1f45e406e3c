"""One side of a comparison: a cluster and a client of the source tree that ``PYTHONPATH`` names.

Run by ``scripts.bench.compare`` as a file, so that all it imports is of that tree. It says when it is ready;
then a line ``CASE SECONDS`` has it measure for so long, and it answers with the offers a second. It ends when
its standard input does.
"""

import os
import statistics
import sys
import tempfile
from itertools import count

import trio

from journal.client import connect
from journal.rpc.client.connector import new_connector
from scripts.bench import loads
from synod.local import LocalCluster

VALUE_BYTES = 256
BULK = 64, 100
"""Messages in flight, and offers in each."""

loads.WARM_UP_S = 0.05  # each turn is short, and the cluster is warm from the last


async def serve(cluster: LocalCluster) -> None:
    value = os.urandom(VALUE_BYTES)
    connector = new_connector(cluster=cluster.cluster_id)
    connection = await loads.leader_connection(connector, cluster.endpoints)
    async with connect(cluster.endpoints, cluster=cluster.cluster_id) as journal:
        print("ready", flush=True)
        while line := await trio.to_thread.run_sync(sys.stdin.readline):
            case, seconds = line.split()
            base = await journal.revision()
            if case == "bulk":
                workers, together = BULK
                work = loads.Wire(connection, workers, together, value, base).round
            else:
                workers, together = (1 if case == "lone" else int(case)), 1
                work = loads.Client(journal, workers, together, value, base).round
            for doublings in count():  # on a busy machine a short turn may see no answer
                level = loads.Level(case, workers, together)
                await loads.measure(level, workers, work, float(seconds) * 2**doublings, {})
                if level.rate:
                    break
            rate = 1000 / statistics.median(level.latencies_ms) if case == "lone" else level.rate
            print(rate, flush=True)
    await connection.aclose()
    await connector.aclose()


def main() -> None:
    with tempfile.TemporaryDirectory(prefix="synod-side-") as folder:
        cluster = LocalCluster.create(f"{folder}/cluster", nodes=3)
        try:
            cluster.start()
            cluster.wait_ready()
            trio.run(serve, cluster)
        finally:
            cluster.stop()


if __name__ == "__main__":
    main()
