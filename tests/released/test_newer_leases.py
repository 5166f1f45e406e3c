"""Version 1.0 and a cluster that has had a lease which 1.0 cannot handle (``journal.intake.newer``)."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import contextmanager

import pytest

from journal import sync
from journal.errors import OfferInvalid
from journal.offers import LeaseGrant, LeaseRevoke, Offer
from synod.local.state import free_ports
from tests.released.conftest import READY_S
from tests.released.test_marked import mark_at, node_words, running
from tests.support.waiting import until
from tests.synod.cli.conftest import synod_alone

pytestmark = pytest.mark.slow


@contextmanager
def started(release, *words):
    env = os.environ | {"PYTHONPATH": str(release.source())}
    output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    with subprocess.Popen([sys.executable, *words], env=env, cwd=release.source(), **output) as process:
        try:
            yield process
        finally:
            process.kill()


def refusal(release, *words):
    with started(release, *words) as process:
        output = process.communicate(timeout=READY_S)[0]
    assert process.returncode and "Traceback" not in output, output
    return output


def test_1_0_neither_gets_a_vote_nor_opens_the_data_after_a_newer_lease(fourth, tmp_path):
    first, second = (f"127.0.0.1:{port}" for port in free_ports(2))
    backup, salvaged = str(tmp_path / "backup"), str(tmp_path / "salvaged")
    with (
        running(tmp_path, "1", first, "--create", "--members", f"1={first}"),
        sync.connect([first]) as journal,
    ):
        journal.offer(Offer((LeaseGrant(2**63, 600_000),)))
        journal.offer(Offer((LeaseRevoke(2**63),)))
    assert "has format 3" in refusal(fourth, *node_words(tmp_path, "1", first))
    with running(tmp_path, "1", first), sync.connect([first]) as journal:
        with started(fourth, *node_words(tmp_path, "2", second), "--join", "--members", f"1={first}"):
            until(lambda: mark_at(second) is not None)
            assert synod_alone("member", "add", f"2={second}", "--endpoints", first).code == 0
            result = synod_alone("member", "promote", "2", "--endpoints", first)
            assert result.code and "node 2 has version 1.0 or earlier" in result.err, result
            with pytest.raises(OfferInvalid, match=r"version 1\.1 on every member"):
                journal.offer(Offer((LeaseGrant(2**63, 600_000),)))
        assert synod_alone("snapshot", "save", backup, "--endpoints", first).code == 0
    assert "has format 2" in refusal(fourth, "-m", "synod", "verify", backup)
    new = "--cluster", "new", "--members", f"1={first}", "--only", "1", "--dir", str(tmp_path / "restored")
    assert (result := synod_alone("snapshot", "restore", backup, *new)).code == 0, result
    assert "has format 3" in refusal(fourth, "-m", "synod", "verify", str(tmp_path / "restored"))
    result = synod_alone("snapshot", "save", salvaged, "--from-folder", str(tmp_path / "1"))
    assert result.code == 0, result
    assert "has format 2" in refusal(fourth, "-m", "synod", "verify", salvaged)
