"""Programs of the last release and of this one share locks, semaphores and queues."""

import os
import subprocess
import sys

import pytest

from journal import recipes, sync
from journal.offers import LeaseRevoke, Offer
from synod.local import LocalCluster
from tests.released.conftest import READY_S

pytestmark = [pytest.mark.slow, pytest.mark.long]

RELEASED = """
import sys
from contextlib import ExitStack
from journal import recipes, sync

with sync.connect(sys.argv[1]) as journal, ExitStack() as held:
    for line in sys.stdin:
        try:
            print(eval(line), flush=True)
        except recipes.NotInTime:
            print("not in time", flush=True)
"""


def test_they_exclude_each_other_and_take_each_others_items(latest_source, tmp_path):
    cluster = LocalCluster.create(tmp_path / "c", nodes=1)
    cluster.start()
    command = [sys.executable, "-c", RELEASED, ",".join(cluster.endpoints)]
    environment = {**os.environ, "PYTHONPATH": str(latest_source)}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "bufsize": 1}
    try:
        cluster.wait_ready(READY_S)
        with (
            subprocess.Popen(command, cwd=latest_source, env=environment, **pipes) as program,
            sync.connect(cluster.endpoints) as journal,
        ):

            def released(expression):
                print(expression, file=program.stdin)
                return program.stdout.readline().strip()

            assert released("recipes.__file__").startswith(str(latest_source))
            for recipe in ("lock(journal, b'a/line/b'", "semaphore(journal, b'pool', 1"):
                assert "Held" in released(f"held.enter_context(recipes.{recipe}))")
                with pytest.raises(recipes.NotInTime), eval(f"recipes.{recipe}, timeout_s=0.2)"):
                    pass
                released("held.close()")
                with eval(f"recipes.{recipe})"):
                    assert released(f"held.enter_context(recipes.{recipe}, timeout_s=0.2))") == "not in time"

            released("recipes.enqueue(journal, b'jobs', b'1', b'2')")
            recipes.enqueue(journal, b"jobs", b"3")
            take = "held.enter_context(recipes.take(journal, b'jobs')).value"
            assert released(take) == "b'1'"
            with recipes.take(journal, b"jobs") as job:
                assert (job.value, released(take)) == (b"2", "b'3'")
            released("held.close()")
            assert not journal.scan(b"jobs/", b"jobs0").items

            recipes.enqueue(journal, b"jobs", b"failed", b"next")
            with pytest.raises(LookupError), recipes.take(journal, b"jobs", retry_delay_s=3600):
                raise LookupError
            assert released(take) == "b'next'"
            assert released(take.replace("b'jobs'", "b'jobs', timeout_s=0.2")) == "not in time"
            *_, (_key, timer) = journal.scan(b"jobs/taken/", b"jobs/taken0").items
            journal.offer(Offer((LeaseRevoke(timer.lease),)))
            assert released(take) == "b'failed'"
            released("held.close()")
            assert not journal.scan(b"jobs/", b"jobs0").items
    finally:
        cluster.stop()
