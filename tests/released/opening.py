"""What the tests need to open a recording at another time and place."""

import time
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from synod.chaos.clock import move_clock
from synod.local import LocalCluster
from tests.support.agent.prepared import prepared
from tests.synod.cli.conftest import Synod


def set_clock_back(monkeypatch: pytest.MonkeyPatch, file: Path, to: float) -> None:
    """Set the wall clock of this process and of local clusters, since tasks, logs and messages expire."""
    # TLS keeps to the real clock, so `synod up` must see that a certificate has expired, and replace it.
    monkeypatch.setattr("synod.local.identities.time", SimpleNamespace(time=time.time))
    file.write_text(str(to - time.time()))
    for name in ("time", "time_ns"):
        monkeypatch.setattr(time, name, getattr(time, name))  # so that it is put back
    move_clock(file)
    statements = f"from synod.chaos import clock; clock.move_clock(clock.Path({str(file)!r}))"
    monkeypatch.setattr(LocalCluster, "_command", lambda _self, _name, words: prepared(statements, *words))
    monkeypatch.setattr(
        "botocore.auth.get_current_datetime", lambda: datetime.fromtimestamp(time.time(), UTC)
    )


def move(synod: Synod, folder: Path, cluster: str, endpoint: str) -> list[str]:
    """Tell a node's directory its new address; return the node's command."""
    words = ["node", "--node", "1", "--dir", str(folder), "--cluster", cluster]
    assert synod(*words, "--moved", "--members", f"1={endpoint}").code == 0
    return [*words, "--listen", endpoint]


def known(today: Any, released: Any) -> Any:
    """Return a report without the fields that were added since."""
    if isinstance(today, dict) and isinstance(released, dict):
        return {name: known(value, released[name]) for name, value in today.items() if name in released}
    if isinstance(today, list) and isinstance(released, list) and len(today) == len(released):
        return [*map(known, today, released, strict=True)]
    return today


def output(synod: Synod, *words: str | Path) -> str:
    """Run a command that must succeed; return what it printed."""
    done = synod(*map(str, words))
    assert done.code == 0, done
    return done.out
