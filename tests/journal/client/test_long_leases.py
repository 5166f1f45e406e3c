"""A restored cluster may know nothing of a lease, so its holder must give up within the shortest pause."""

import pytest
import trio

from journal.client import LeaseLost
from journal.snapshots.old_leases import PAUSE_MS_MIN

from .fake import FakeCluster, client


@pytest.mark.parametrize("held_s", [0, 1_000])
async def test_holder_that_is_cut_off_stops_within_the_pause_whatever_its_ttl(
    autojump_clock: object, held_s: int
) -> None:
    cluster = FakeCluster()
    async with client(cluster) as journal:
        with pytest.raises(LeaseLost, match="no node renewed it"):
            async with journal.lease(3_600, revoke=False) as lease:
                await lease.hold_surely()
                await trio.sleep(held_s)
                for node in cluster.nodes.values():
                    node.up = False
                cut_at = trio.current_time()
                await trio.sleep_forever()
        assert 30 < trio.current_time() - cut_at < PAUSE_MS_MIN / 1000 and not lease.sure


@pytest.mark.parametrize(("cancel_on_loss", "sure_s"), [(True, 54), (False, 540)])
async def test_only_a_quiet_clients_lease_that_guards_nothing_is_relied_on_for_its_whole_ttl(
    autojump_clock: object, cancel_on_loss: bool, sure_s: int
) -> None:
    async with (
        client(FakeCluster(), is_quiet=True) as journal,
        journal.lease(600, cancel_on_loss=cancel_on_loss) as lease,
    ):
        assert lease.sure_until - trio.current_time() == pytest.approx(sure_s, abs=1)
