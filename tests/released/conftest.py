"""What released versions left behind (``make.py``), unpacked."""

import fcntl
import json
import tarfile
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from journal import sync
from synod.cli.values import to_json

HERE = Path(__file__).parent
VERSIONS = {
    "fb476e4": "0.1.0",
    "45a87bd": "0.2.0",
    "735d3f7d": "0.3.0.dev0",
    "30b723e8": "1.0.0",
    "8f899606": "1.1.0.dev",  # it has the formats of 1.1.0
    "a095a1e3": "1.1.0",
}
"""By commit, the oldest first."""
LATEST = [*VERSIONS][-1]
READY_S = 60.0


def records(found: sync.SyncJournal, at: int | None = None) -> list[dict[str, Any]]:
    """Scan everything, in the form in which the release's own scan was kept."""
    return [
        {
            "key": to_json(key),
            "value": to_json(record.value),
            "create": record.create,
            "mod": record.mod,
            "version": record.version,
            "lease": record.lease,
        }
        for key, record in found.scan(b"", b"", at=at).items
    ]


class Recording:
    """What a release wrote for one of ``recorders/``."""

    def __init__(self, commit: str, name: str) -> None:
        self.archive = HERE / commit / f"{name}.tar.xz"

    @cached_property
    def said(self) -> dict[str, Any]:
        """What the recorder returned."""
        return dict(json.loads(self.archive.with_suffix("").with_suffix(".json").read_text()))

    def unpack(self, place: Path) -> Path:
        """Copy its directories and snapshots to ``place``, and return that."""

        def as_own(entry: tarfile.TarInfo, _place: str) -> tarfile.TarInfo:
            return entry.replace(uid=None, gid=None, uname=None, gname=None)  # with the release's modes

        with tarfile.open(self.archive) as archive:
            archive.extractall(place, filter=as_own)
        return place


def recordings(name: str, *in_ci: str) -> list[Any]:
    """Return a case of ``parametrize`` for each release with such a recording. CI runs those ``in_ci``."""
    cases = {version: Recording(commit, name) for commit, version in VERSIONS.items()}
    assert all(cases[version].archive.exists() for version in in_ci)
    return [
        pytest.param(recording, id=version, marks=() if version in in_ci else pytest.mark.long)
        for version, recording in cases.items()
        if recording.archive.exists()
    ]


@pytest.fixture(scope="session")
def latest_source(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The latest release's packages. They are unpacked, and so compiled, once for all workers."""
    own = tmp_path_factory.getbasetemp()
    source = (own.parent if own.name.startswith("popen-gw") else own) / f"release-{LATEST}"
    with source.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not source.exists():
            with tarfile.open(HERE / LATEST / "source.tar.xz") as archive:
                archive.extractall(source)
    return source.resolve()
