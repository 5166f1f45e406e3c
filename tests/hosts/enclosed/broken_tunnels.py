"""A tunnel that fails is reported with its cause, sends nothing in the clear, and comes back."""

import socket
from collections.abc import Iterator

import pytest

from agent.net.namespaces import within
from agent.net.tunnel import KEY
from cluster.feed import share
from journal.client import connect
from tests.agent.enclosed.conftest import run
from tests.agent.enclosed.groups import Stage
from tests.agent.enclosed.machines import CLUSTER, NODE, SYNOD
from tests.agent.enclosed.zones import Zones
from tests.support.waiting import eventually

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def zones(tmp_path) -> Iterator[Zones]:
    """Two machines on one link, where direct routes would work."""
    zones = Zones(tmp_path)
    zones.start("node", *SYNOD, *zones.commands["node 1"][0], "--election-timeout-ms", "300")
    try:
        for number in (1, 4):
            zones.add(number)
            counts = "add rule netdev wire in ip saddr 10.5.0.0/16 counter"
            chain = "add chain netdev wire in { type filter hook ingress device eth0 priority 0; }"
            run(*zones.inside(number), "nft", f"add table netdev wire; {chain}; {counts}")
        yield zones
    finally:
        zones.power_off()


async def test_always_fails_closed_and_says_why(zones: Zones) -> None:
    async with connect([NODE], identity=zones.operator) as journal, share(journal) as feed:

        def said(number: int) -> str:
            views = feed.state.instances_with(CLUSTER, "machine", str(number))
            return "".join(f"{it.alive.record.trouble}{it.alive.record.warning}" for it in views if it.alive)

        zones.start_worker(1, "--wireguard", "always")
        await eventually(lambda: feed.state.instance_count(CLUSTER))
        with Stage(journal, feed, None) as stage:
            taken = stage.peer("/run/netns/sytnm4", "")
            squatter = await within(taken.namespace, lambda: socket.socket(type=socket.SOCK_DGRAM))
            with squatter:
                squatter.bind(("", 7703))
                zones.start_worker(4)
                for number in (1, 4):
                    await stage.place(f"task{number}", number)
                first, second = await stage.running("task1"), await stage.running("task4")
                await eventually(lambda: "and there it cannot be set up on UDP port 7703" in said(1))
                assert "and here it cannot be set up" in await eventually(lambda: said(4))
                assert "is degraded: its tasks cannot reach" in zones.shell(1, status_of(zones))
                assert not await first.reaches(second) and not await second.reaches(first)
            await first.comes_to_reach(second)
            await eventually(lambda: not said(1) and not said(4))

            before = zones.shell(1, "wg show all peers")
            (zones.folder / "worker-4" / KEY).unlink()
            await eventually(lambda: zones.shell(1, "wg show all peers") not in ("", before))
            await second.comes_to_reach(first)
    for number in (1, 4):
        assert "counter packets 0 " in zones.shell(number, "nft list table netdev wire")


def status_of(zones: Zones) -> str:
    return " ".join((*SYNOD, "status", "--timeout", "60", *zones.as_operator, "2>&1"))
