"""A node that is added by hand to a history with a mark."""

from __future__ import annotations

import subprocess
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import trio

from journal.once import statuses
from journal.snapshots.restore import next_mark, restore
from journal.witness import mark_of
from synod.local.state import free_ports
from tests.journal.snapshots.test_raised import old_world
from tests.support.journal.snapshots import save
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone


def test_a_node_that_joins_a_restored_cluster_gets_its_mark(tmp_path: Path) -> None:
    file, (first, second) = tmp_path / "backup", (f"127.0.0.1:{port}" for port in free_ports(2))
    mark = next_mark(save(old_world().storage, file), "", 1_800_000_000)
    trio.run(partial(restore, file, {1: tmp_path / "1"}, cluster="old", endpoints={1: first}, mark=mark))

    def mark_at(endpoint: str) -> str | None:
        status = statuses([endpoint], "old", 5.0)[endpoint]
        return None if isinstance(status, str) else mark_of(status.history)

    def answers(endpoint: str) -> bool:
        return mark_at(endpoint) is not None

    with ExitStack() as stack:
        for node, endpoint, more in (("1", first, []), ("2", second, ["--join", "--members", f"1={first}"])):
            words = ["--node", node, "--dir", str(tmp_path / node), "--cluster", "old", "--listen", endpoint]
            process = subprocess.Popen([sys.executable, "-m", "synod", "node", *words, *more])
            stack.callback(stack.enter_context(process).kill)
            until(partial(answers, endpoint))
        added = synod_alone("member", "add", f"2={second}", "--endpoints", first)
        assert added.code == 0, added
        assert until(lambda: mark_at(second)) == mark_at(first) == mark
