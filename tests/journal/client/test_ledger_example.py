"""The example ledger stays exact on real nodes that are killed while it runs."""

import asyncio
import random
from contextlib import ExitStack, suppress

import pytest

from journal import aio, recipes
from journal.client import ClientConfig
from scripts.examples.ledger import ledger as example
from synod.local import LocalCluster

ACCOUNTS = ["ann", "anna", "bob"]
CONFIG = ClientConfig(timeout_s=0.25)
"""Shorter than an election, so that the application sees ``Unavailable`` and ``OfferUnknown``."""


@pytest.fixture
def cluster(tmp_path):
    fast = ("--election-timeout-ms", "300", "--heartbeat-interval-ms", "50")
    cluster = LocalCluster.create(tmp_path, nodes=3, node_args=fast)
    cluster.start()
    try:
        cluster.wait_ready(30.0)
        yield cluster
    finally:
        cluster.stop()


def test_ledger_is_exact_although_leaders_and_workers_are_killed(cluster, capsys):
    rng, acknowledged, sent = random.Random(1), {}, []
    progress, stop = asyncio.Queue(), asyncio.Event()

    async def customer(ledger):
        while not stop.is_set():
            (source, target), amount = rng.sample(ACCOUNTS, 2), rng.randint(1, 60)
            with suppress(example.Overdrawn):
                acknowledged[await ledger.transfer(source, target, amount)] = {
                    source: -amount,
                    target: amount,
                }
                progress.put_nowait(None)

    async def send(transfer):
        sent.append(transfer)
        if len(sent) == 1:
            raise ConnectionError

    async def further_transfers():
        goal = len(acknowledged) + 8
        while len(acknowledged) < goal:
            await progress.get()

    async def transfer_with_a_late_verdict(ledger):
        """The followers are paused while the offer is made, so it commits only after ``OfferUnknown``."""
        portal, followers = ledger.journal._portal, {1, 2, 3} - {cluster.leader()}

        async def offer_while_paused(*arguments, **options):
            del portal.offer
            with ExitStack() as stack:
                for node in followers:
                    cluster.pause_node(node)
                    stack.callback(cluster.resume_node, node)
                return await portal.offer(*arguments, **options)

        portal.offer = offer_while_paused
        acknowledged[await ledger.transfer("ann", "bob", 1)] = {"ann": -1, "bob": 1}

    def restart_leader():
        leader = cluster.leader() or 1
        cluster.kill_node(leader)
        cluster.start_node(leader)

    async def main():
        async with (
            asyncio.timeout(60),
            aio.connect(cluster.endpoints, config=CONFIG) as one,
            aio.connect(cluster.endpoints, config=CONFIG) as other,
            asyncio.TaskGroup() as tasks,
        ):
            ledger, second = example.Ledger(one), example.Ledger(other)
            for account in ACCOUNTS:
                await ledger.open_account(account, 100)
            await transfer_with_a_late_verdict(ledger)
            customers = [tasks.create_task(customer(each)) for each in (ledger, second)]
            workers = [tasks.create_task(ledger.maintain_ranking())]
            workers += [tasks.create_task(each.send_notifications(send)) for each in (ledger, second)]
            for _ in range(2):
                copy = tasks.create_task(second.maintain_ranking())
                await further_transfers()
                await asyncio.to_thread(restart_leader)
                await further_transfers()
                copy.cancel()
            stop.set()
            await asyncio.gather(*customers)

            balances = []
            for account in ACCOUNTS:
                expected = [
                    (key, changes[account]) for key, changes in acknowledged.items() if account in changes
                ]
                assert sorted(await ledger.statement(account)) == sorted(expected)
                balances.append((100 + sum(change for _transfer, change in expected), account))
                record = await one.get(example.KEYS.pack(("balance", account)), timeout_s=None)
                assert int(record.value) == balances[-1][0] >= 0
            assert await ledger.ranking() == sorted(balances, reverse=True)
            for transfer in acknowledged:
                assert (await recipes.wait_for(one, example.KEYS.pack(("notified", transfer)))).version == 1
            assert set(sent) == acknowledged.keys() and sent.count(sent[0]) >= 2
            for worker in workers:
                worker.cancel()

    asyncio.run(main())
    asyncio.run(example.main(",".join(cluster.endpoints)))
    assert "ranking: [(" in capsys.readouterr().out


@pytest.mark.slow
def test_ledger_runs_on_a_compacted_journal(processes, capsys):
    asyncio.run(example.main(",".join(processes.endpoints)))
    ranking = capsys.readouterr().out.partition("ranking:")[2]
    assert all(repr(account) in ranking for account in ACCOUNTS)
