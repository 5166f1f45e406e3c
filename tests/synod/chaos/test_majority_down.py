"""Without a majority, offers fail or time out with a clear error; they succeed again once it is back."""

from collections.abc import Callable
from typing import Any

import pytest
import trio

from journal.client import OfferUnknown, connect
from journal.connection import LINEARIZABLE, LOCAL
from journal.errors import Unavailable
from journal.offers import Offer, Put
from synod.history.client import RecordingClient

pytestmark = pytest.mark.slow


Chaos = Any  # tests/synod/chaos/conftest.py


@pytest.mark.timeout(240)
def test_loss_of_majority_gives_a_clear_error_and_the_cluster_recovers(chaos: Callable[[int], Chaos]) -> None:
    c = chaos(3)
    trio.run(_majority, c)
    c.finish()


async def _majority(c: Chaos) -> None:
    async with connect(c.cluster.endpoints, cluster=c.cluster.cluster_id) as journal:
        client = RecordingClient(journal, c.recorder, "lone")
        accepted = await client.offer(Offer((Put(b"a", b"1"),)))
        assert isinstance(accepted, int)

        leader = await trio.to_thread.run_sync(c.leader)
        others = [node for node in c.cluster.nodes if node != leader]
        for node in others:
            c.kill(node)

        async with trio.open_nursery() as nursery:
            failed = trio.Event()

            async def impatient() -> None:
                """Time out an offer. Its outcome can be resolved only once there is a majority again."""
                outcome = await client.offer(Offer((Put(b"b", b"1"),)), timeout_s=3.0, on_answer=failed.set)
                assert isinstance(outcome, OfferUnknown | Unavailable), outcome
                assert len(str(outcome)) > 20, "an error must say something"

            async def patient() -> None:
                """Submit an offer with a long timeout while there is no majority: it eventually succeeds."""
                outcome = await client.offer(Offer((Put(b"c", b"1"),)), timeout_s=60.0)
                assert isinstance(outcome, int), outcome
                assert outcome > accepted

            nursery.start_soon(impatient)
            nursery.start_soon(patient)
            with trio.fail_after(30.0):  # the error must come while the majority is still down
                await failed.wait()
            with pytest.raises(Unavailable, match="no node answered"):
                await journal.get_many([b"a"], consistency=LINEARIZABLE, timeout_s=1.5)
            assert await client.get([b"a"], LOCAL) is not None, "a local read needs no majority"
            await trio.to_thread.run_sync(c.restart, others[0])

        for key in (b"a", b"c"):
            assert isinstance(await client.offer(Offer((Put(key, b"2"),))), int)
