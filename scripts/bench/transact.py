"""The case ``transact``: transfers between two accounts, as an application makes them, beside etcd.

Each measurement starts new programs (``tellers``) on new accounts. It counts only if the accounts then hold
exactly what the acknowledged transfers add up to.
"""

import json
import secrets
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack
from dataclasses import asdict
from itertools import batched
from typing import NamedTuple

import trio

from journal import sync
from journal.offers import Offer, Put, prefix_range
from journal.rpc.pb import etcd_pb2
from scripts.bench import etcd
from scripts.bench.bench import Bench
from scripts.bench.loads import WARM_UP_S
from scripts.bench.results import Result, percentiles
from scripts.bench.tellers import Job, Tally

THREE_CLIENTS = ("aio", "client", "sync")
ETCD_CLIENTS = ("grpc.aio", "grpcio")


class Load(NamedTuple):
    """The numbers of programs, of tasks or threads in each, and of accounts. Each of ``clients`` runs it."""

    processes: int
    tasks: int
    accounts: int
    goal: float | None
    clients: tuple[str, ...] = ("aio",)

    def __str__(self) -> str:
        tellers = f"{self.processes} processes" if self.processes > 1 else f"{self.tasks} at a time"
        return f"{tellers}, " + (f"{self.accounts:,} accounts" if self.accounts > 1 else "one key")


LOADS = (
    Load(1, 1, 1_000, 1, (*THREE_CLIENTS, "aio, replica")),
    Load(1, 64, 1_000, 2, (*THREE_CLIENTS, "aio, replica", "aio, two gets")),
    Load(1, 64, 4, 2, THREE_CLIENTS),
    Load(1, 200, 1, 2),
    Load(16, 1, 1_000, None),
    Load(16, 1, 4, None),
    Load(16, 1, 1, None),
)


def peer_of(client: str) -> str:
    """Return etcd's client for a comparison: threads beside threads, and else an event loop."""
    return "grpcio" if client == "sync" else "grpc.aio"


async def transact(bench: Bench) -> list[Result]:
    """Measure each load by each of its clients."""
    return [row for load in LOADS for row in await trio.to_thread.run_sync(_compare, bench, load)]


def _compare(bench: Bench, load: Load) -> list[Result]:
    results = {
        client: Result("transact", str(load), "transfers/s", load.goal, load=f"{client} / {peer_of(client)}")
        for client in load.clients
    }
    for _ in range(bench.rounds):
        peers = sorted({*map(peer_of, load.clients)}) if bench.etcd is not None else ()
        theirs = {peer: _measure(bench, load, peer) for peer in peers}
        for client, result in results.items():
            if peer := theirs.get(peer_of(client)):
                result.peer.append(len(peer.latencies_ms) / bench.seconds)
                result.details["etcd_latency_ms"] = percentiles(peer.latencies_ms)
            ours = _measure(bench, load, client)
            result.ours.append(len(ours.latencies_ms) / bench.seconds)
            result.details["latency_ms"] = percentiles(ours.latencies_ms)
            if ours.gave_up:
                result.failure = f"{ours.gave_up} transfers gave up"
    return list(results.values())


def _measure(bench: Bench, load: Load, client: str) -> Tally:
    """Run a load's programs, and check the accounts. Raises ``RuntimeError`` if an update was lost."""
    prefix, peer = f"bench/accounts/{secrets.token_hex(4)}/", bench.etcd if client in ETCD_CLIENTS else None
    endpoints = [peer.endpoints[peer.leader()]] if peer else list(bench.cluster.endpoints)
    identity = str(peer.identity) if peer and peer.identity else None
    job = Job(client, endpoints, prefix, load.accounts, load.tasks, bench.seconds, identity)
    start, end = prefix_range(prefix.encode())
    if peer:
        for keys in batched(job.account_keys(), 100, strict=False):
            etcd.call(endpoints[0], peer.identity, etcd.TXN, etcd.txn([etcd.put(key, b"0") for key in keys]))
        tally = _run(job, load.processes)
        response = etcd.call(endpoints[0], peer.identity, etcd.RANGE, etcd.range_of(start, end=end))
        stored = [(pair.key, pair.value) for pair in etcd_pb2.RangeResponse.FromString(response).kvs]
    else:
        with sync.connect(endpoints) as journal:
            journal.offer_many([Offer((Put(key, b"0"),)) for key in job.account_keys()])
        tally = _run(job, load.processes)
        with sync.connect(endpoints) as journal:
            stored = list(journal.scan(start, end).items.pairs())
    if Counter({key.decode(): int(value) for key, value in stored}) != Counter(tally.balances):
        raise RuntimeError(f"{load}, by {client}: the accounts differ from the acknowledged transfers")
    return tally


def _run(job: Job, processes: int) -> Tally:
    """Start the programs, let them begin together, and return the sum of their tallies."""
    command, total, balances = [sys.executable, "-m", "scripts.bench.tellers"], Tally(), Counter[str]()
    with ExitStack() as stack:
        programs = []
        for _ in range(processes):
            program = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
            programs.append(stack.enter_context(program))
            stack.callback(program.kill)
            print(json.dumps(asdict(job)), file=program.stdin, flush=True)
        for program in programs:
            _read_line(program)
        begin = time.monotonic() + WARM_UP_S
        for program in programs:
            print(begin, file=program.stdin, flush=True)
        for program in programs:
            tally = Tally(**json.loads(_read_line(program)))
            total.latencies_ms += tally.latencies_ms
            total.gave_up += tally.gave_up
            balances.update(tally.balances)
    total.balances = balances
    return total


def _read_line(program: subprocess.Popen[str]) -> str:
    assert program.stdout is not None
    if not (line := program.stdout.readline()):
        raise RuntimeError(f"a program of tellers exited with code {program.wait()}")
    return line
