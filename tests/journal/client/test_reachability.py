"""The reachability monitor logs each transition once, and probes only if there is no other traffic."""

import trio
from structlog.testing import capture_logs
from structlog.typing import EventDict
from trio.testing import MockClock

from journal.client.reachability import PROBE_AFTER_IDLE_S, PROBE_TIMEOUT_S, ReachabilityMonitor, delayed
from journal.errors import Unavailable
from journal.program.logs import get_logger
from journal.types import Revision
from tests.journal.client.fake import FakeCluster, client


def events(logs: list[EventDict]) -> list[str]:
    return [log["event"] for log in logs]


async def test_outage_and_recovery_are_each_logged_once(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with capture_logs() as logs:
            reach = ReachabilityMonitor(get_logger())
            assert reach.trouble() == "the journal has not answered yet"
            nursery.start_soon(reach.run, journal)
            await trio.sleep(60)
            assert reach.is_there and not reach.trouble() and logs == []

            for node in cluster.nodes.values():
                node.up = False
            await trio.sleep(PROBE_AFTER_IDLE_S + 2 * PROBE_TIMEOUT_S)
            assert events(logs) == ["journal.away"]
            assert reach.trouble().startswith("the journal has been unreachable for ")
            delayed(get_logger(), journal, "report.delayed", Unavailable("no node"))
            await trio.sleep(120)
            assert [log["event"] for log in logs if log["log_level"] != "debug"] == ["journal.away"]

            for node in cluster.nodes.values():
                node.up = True
            await trio.sleep(PROBE_TIMEOUT_S + 2)
            assert [log["event"] for log in logs if log["log_level"] != "debug"] == [
                "journal.away",
                "journal.back",
            ]
            assert logs[-1]["away_s"] > 120
            assert reach.is_there and reach.losses == 1
            delayed(get_logger(), journal, "report.delayed", Unavailable("no node"))
            assert logs[-1]["log_level"] == "warning"


async def test_monitor_does_not_probe_while_the_client_has_traffic(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    cluster = FakeCluster()

    def reads() -> int:
        return sum(node.calls - node.submits for node in cluster.nodes.values())

    async with client(cluster, members_interval_s=1e6) as journal:
        nursery.start_soon(ReachabilityMonitor(get_logger()).run, journal)
        await journal.put(b"key", b"value")  # now the leader is known
        await trio.sleep(5)
        before = reads()
        for _ in range(100):
            await journal.put(b"key", b"value")
            await trio.sleep(1)
        assert reads() == before
        await trio.sleep(10 * PROBE_AFTER_IDLE_S)
        assert 7 <= reads() - before <= 10


async def test_election_is_not_logged_as_an_outage(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with capture_logs() as logs:
            nursery.start_soon(ReachabilityMonitor(get_logger()).run, journal)
            for _ in range(3):
                await trio.sleep(20)
                for node in cluster.nodes.values():
                    node.frozen_at = Revision(0)  # no leader confirms reads
                await trio.sleep(PROBE_TIMEOUT_S / 2)
                for node in cluster.nodes.values():
                    node.frozen_at = None
        assert logs == []
