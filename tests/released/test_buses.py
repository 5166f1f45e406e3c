"""The second release's dispatcher takes nothing of a custom bus for the default bus's."""

import json
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest

from cluster.messages.offers import put_queue, start_counting
from cluster.messages.records import BODIES, Message, Queue
from cluster.records.events import (
    PUBLISHED,
    PUBLISHED_TO,
    Delivery,
    Entry,
    Published,
    Rule,
    rule_key,
    rule_on,
)
from journal import sync
from journal.offers import prefix_range
from synod.local import LocalCluster
from tests.released.conftest import READY_S
from tests.support.waiting import until

pytestmark = pytest.mark.slow


def test_an_old_dispatcher_leaves_rules_events_and_deliveries_alone(second, tmp_path):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1, agents=0, schedulers=0)
    with ExitStack() as stack:
        stack.callback(cluster.stop)
        cluster.start()
        cluster.wait_ready(READY_S)
        journal = stack.enter_context(sync.connect(cluster.endpoints))
        journal.offer_many([start_counting(), put_queue(Queue(name="q", store="q"))])
        for name in (rule_on("a", "r"), "r"):
            rule = Rule(
                name=name,
                pattern='{"source": ["s"]}',
                targets={"t": {"Arn": "arn:aws:sqs:us-east-1:123456789012:q"}},
            )
            journal.put(rule_key(name), rule.pack())
        order = f"{journal.revision():018d}.{1:010d}"
        waiting = Delivery(rule=rule_on("a", "r"), target="t", order=order, event="{}", queued_at=time.time())
        journal.put(waiting.key, waiting.pack())
        for key, bus in ((PUBLISHED_TO, "a"), (PUBLISHED, "default")):
            entry = Entry(id=bus, source="s", detail_type="t", time=0.0, bus=bus)
            journal.put(key, Published(entries=(entry,)).pack())

        command = [
            sys.executable,
            "-m",
            "synod",
            "api",
            "--listen",
            "127.0.0.1:0",
            "--endpoints",
            *cluster.endpoints,
        ]
        stack.callback(stack.enter_context(subprocess.Popen(command, cwd=second.source())).kill)
        sent = until(lambda: journal.scan(*prefix_range(BODIES)).items)
        assert [json.loads(Message.unpack(at.value).body)["id"] for _, at in sent] == ["default"]
        assert [key for key, _ in journal.scan(*prefix_range(b"events/outbox/")).items] == [waiting.key]
