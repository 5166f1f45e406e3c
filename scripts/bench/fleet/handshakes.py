"""Baseline for a fleet's reconnection: the time just to open one connection for each machine.

One process connects to each node: ``python -m scripts.bench.fleet.handshakes IDENTITY ENDPOINT COUNT``.
"""

import subprocess
import sys
import time
from contextlib import ExitStack, closing

import trio

from journal.connection import NotSent
from journal.model.witness import Pin
from journal.rpc.client.http2_connection import MainPortLink
from journal.security.access import find_access
from synod.local import LocalCluster

AT_ONCE = 8
CONNECT_S, RETRY_S = 60.0, 0.5


def handshakes_s(cluster: LocalCluster, machines: int) -> float:
    """Return the time for all connections, without the start of the processes that make them."""
    endpoints = cluster.endpoints
    with ExitStack() as stack:
        pipes = []
        for index, endpoint in enumerate(endpoints):
            count = len(range(index, machines, len(endpoints)))
            command = [sys.executable, "-m", __name__, str(cluster.identity()), endpoint, str(count)]
            process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
            )
            stack.enter_context(process)
            assert process.stdin and process.stdout
            process.stdout.readline()
            pipes.append((process.stdin, process.stdout))
        began = time.monotonic()
        for start, _ in pipes:
            start.close()
        if not all(output.readline() for _, output in pipes):
            raise RuntimeError("a process that times handshakes has failed")
        return time.monotonic() - began


async def _connect(identity: str, endpoint: str, count: int) -> None:
    access, remaining = find_access(identity, None), iter(range(count))

    async def one_by_one() -> None:
        for _ in remaining:
            with closing(MainPortLink(endpoint, Pin(None), access)) as link, trio.fail_after(CONNECT_S):
                while not link.is_open:
                    try:
                        await link.open()
                    except NotSent as error:
                        print(f"    {error}", file=sys.stderr)
                        await trio.sleep(RETRY_S)

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(one_by_one)


if __name__ == "__main__":
    trio.run(_connect, sys.argv[1], sys.argv[2], 1)  # the node may still be starting
    print("ready", flush=True)
    sys.stdin.read()
    trio.run(_connect, sys.argv[1], sys.argv[2], int(sys.argv[3]))
    print("done", flush=True)
