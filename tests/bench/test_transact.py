"""The case ``transact`` measures every client beside etcd, and refuses a result that lost an update."""

import pytest
from rich.console import Console

from scripts.bench import __main__ as command
from scripts.bench import transact
from scripts.bench.tellers import CLIENTS, Tally

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    options = command.parser().parse_args(["--rounds=1", "--seconds=0.5"])
    with command.clusters(options, tmp_path_factory.mktemp("bench"), Console(quiet=True)) as bench:
        yield bench


def test_each_client_makes_transfers_beside_etcd(bench):
    clients = tuple(name for name in CLIENTS if name not in transact.ETCD_CLIENTS)
    results = transact._compare(bench, transact.Load(2, 3, 4, None, clients))
    assert [(len(row.ours), len(row.peer), row.failure) for row in results] == [(1, 1, "")] * len(clients)


@pytest.mark.parametrize("client", ["aio", "grpc.aio"])
def test_transfer_that_was_acknowledged_but_is_not_in_the_accounts_fails_the_case(bench, monkeypatch, client):
    monkeypatch.setattr(transact, "_run", lambda job, _processes: Tally(balances={f"{job.prefix}0": 1}))
    with pytest.raises(RuntimeError, match="differ from the acknowledged transfers"):
        transact._measure(bench, transact.Load(1, 1, 4, None), client)
