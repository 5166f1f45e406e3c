"""A stop signal takes precedence over any reason for a node to restart itself."""

from dataclasses import replace
from functools import partial
from unittest.mock import Mock

import pytest
import trio

from journal.errors import DiskFull, FolderDamaged, RecordDamaged, StorageFailed
from journal.program import node as program
from journal.program import rejoin
from journal.program.logs import get_logger
from journal.rpc import bridge
from tests.journal.program.test_node import options
from tests.support.signals import despite_sigterm


@pytest.mark.parametrize("outcome", ["a plan", DiskFull("no space")])
async def test_sigterm_just_as_a_rejoin_finishes_still_stops_the_node(tmp_path, monkeypatch, outcome):
    monkeypatch.setattr(rejoin, "_rejoin", despite_sigterm(outcome))
    assert await rejoin.rejoin(Mock(), tmp_path, Mock(), get_logger()) is None


@pytest.mark.parametrize("fault", [DiskFull("full"), FolderDamaged("bad"), RecordDamaged(b"k", "bad"), None])
def test_signal_stops_a_node_that_was_about_to_restart(tmp_path, monkeypatch, dead_endpoint, fault):
    async def run_served(_node, _server, _log, beside, stop_requested):
        stop_requested.set()
        if fault:
            raise fault
        [watch] = (each for each in beside if getattr(each, "func", None) is program._stop_when_replaceable)
        watch.args[-1].set()

    monkeypatch.setattr(program, "run_served", run_served)
    monkeypatch.setattr(program, "calm_the_collector", lambda: None)
    monkeypatch.setattr("sys.setswitchinterval", lambda _s: None)
    settings = options(tmp_path, dir=tmp_path / "node")
    first = program.NodeOptions(**settings | {"members": {1: settings["listen"], 2: dead_endpoint}})
    trio.run(program._open, first).close()
    run = partial(
        bridge.run_guest, program._run_node, replace(first, create=False, rejoin="voter"), get_logger()
    )
    if isinstance(fault, FolderDamaged | RecordDamaged):
        with pytest.raises(StorageFailed, match="bad") as raised:
            run()
        assert raised.type is StorageFailed  # which triggers no repair
    else:
        run()
