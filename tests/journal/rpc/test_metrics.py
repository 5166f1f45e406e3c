"""A served node's counters appear in its Prometheus metrics."""

import grpc.aio
import pytest
from prometheus_client.parser import text_string_to_metric_families

from journal.errors import Overloaded
from journal.http import Request
from journal.limits import Limits
from journal.node import Node
from journal.offers import Adjust, Offer, Put
from journal.program.node_metrics import pages
from journal.rpc import methods
from journal.rpc.pb import journal_pb2 as pb
from journal.types import Revision
from tests.journal.rpc.harness import batch, guest, on_both, served
from tests.support.waiting import eventually


def samples(node: Node) -> dict[tuple[str, ...], float]:
    """Scrape the metrics, and return their values by (name, label values…)."""
    reply = pages(node)["/metrics"](Request())
    assert reply.content_type.startswith("text/plain")
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(reply.body.decode())
        for sample in family.samples
    }


@on_both
@guest
async def test_metrics_count_offers_and_log_entries_and_record_their_latencies() -> None:
    async with served() as here:
        offers = [Offer((Put(b"k%d" % number, b"v"),)) for number in range(10)]
        await here.connection.submit(batch(*offers))
        # Only the fold can reject the first (its key may yet be created); the early check rejects the second.
        await here.offer(Adjust(b"x", {"cpu": 1}))
        await here.offer(Put(b"x", b"v"), expect=((b"k1", Revision(1)),))
        metrics = samples(here.node)
        assert metrics["synod_offers_accepted_total",] == 10
        assert metrics["synod_offers_applied_total",] == metrics["synod_offers_proposed_total",] == 11
        assert metrics["synod_offers_rejected_total", "absent"] == 1
        assert metrics["synod_offers_rejected_early_total", "expect"] == 1
        assert metrics["synod_offers_pending",] == 0
        assert metrics["synod_entries_proposed_total",] == metrics["synod_entry_offers_count",] == 2
        assert metrics["synod_entry_offers_sum",] == 11
        assert metrics["synod_entry_offers_bucket", "8.0"] == 1
        assert metrics["synod_entries_committed_total",] == metrics["synod_entries_applied_total",] >= 2
        assert metrics["synod_commit_seconds_count",] == 2
        assert metrics["synod_fold_seconds_count",] == metrics["synod_entries_applied_total",]
        assert metrics["synod_log_sync_seconds_count",] >= 2
        assert 0 < metrics["synod_commit_seconds_sum",] < 5
        assert metrics["synod_revision",] == 10
        assert metrics["synod_has_leader",] == metrics["synod_is_leader",] == metrics["synod_ready",] == 1
        assert metrics["synod_leader_changes_total",] == 1
        assert metrics["synod_alarm", "no_leader"] == 0


@on_both
@guest
async def test_metrics_count_reads_by_consistency_refusals_by_error_and_limits_hit() -> None:
    async with served(limits=Limits(tails_max=1)) as here:
        await here.put(b"k")
        for consistency, at_least in (
            (pb.CONSISTENCY_LOCAL, 0),
            (pb.CONSISTENCY_LINEARIZABLE, 0),
            (pb.CONSISTENCY_AT_LEAST, 1),
        ):
            await here.call(
                methods.GET, pb.GetRequest(keys=[b"k"], consistency=consistency, at_least=at_least)
            )
        await here.call(methods.GET, pb.GetRequest(keys=[b"k"], at=1))
        with pytest.raises(grpc.aio.AioRpcError):
            await here.call(methods.GET, pb.GetRequest(keys=[b""]))
        async with here.connection.tail(Revision(0), ()) as tail:
            await anext(tail)
            with pytest.raises(Overloaded, match="tails_max"):
                async with here.connection.tail(Revision(0), ()) as second:
                    await anext(second)
            metrics = samples(here.node)
            assert metrics["synod_tails",] == 1
            assert metrics["synod_tail_lag_revisions",] == 0
        assert [
            metrics["synod_reads_total", kind] for kind in ("local", "linearizable", "at_least", "past")
        ] == [1] * 4
        assert metrics["synod_requests_refused_total", "InvalidRequest"] == 1
        assert metrics["synod_requests_refused_total", "Overloaded"] == 1
        assert metrics["synod_limits_hit_total", "tails_max"] == 1
        await eventually(lambda: samples(here.node)["synod_tails",] == 0)
        assert not here.node.tails.watches, "a tail that ends is forgotten"
