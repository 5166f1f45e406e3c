"""What released versions left behind (``make.py``), unpacked."""

from __future__ import annotations

import fcntl
import json
import lzma
import shutil
import tarfile
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from journal import sync
from synod.cli.values import to_json
from tests.released.make import unpack

HERE = Path(__file__).parent
FIRST, SECOND, THIRD, FOURTH, FIFTH = "fb476e4", "45a87bd", "735d3f7d", "95b224d9", "8f899606"
LATEST = "a095a1e3"
"""Release 1.1.0. ``FIFTH`` is a little earlier, and has the same formats."""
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


class Released:
    """One release's fixture."""

    def __init__(self, name: str, scratch: Path) -> None:
        self._files = HERE / name
        self._scratch = scratch

    @cached_property
    def promises(self) -> dict[str, Any]:
        return dict(json.loads((self._files / "promises.json").read_text()))

    @cached_property
    def said(self) -> dict[str, Any]:
        """What reads and the ECS API returned for its cluster."""
        said: dict[str, Any] = json.loads((self._files / "said.json").read_text())
        return said

    def source(self) -> Path:
        """Return its packages, to run."""
        with (self._scratch / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            source = self._unpacked("source.tar.xz", self._scratch / "source")
            if self._files.name in (FIRST, SECOND) and not (source / "missing_calls.py").exists():
                shutil.copy(HERE / "missing_calls.py", source)
                for package in ("agent", "synod"):
                    with (source / package / "__init__.py").open("a") as file:
                        file.write('__import__("missing_calls")\n')
            return source

    def cluster(self, place: Path) -> Path:
        """Return a copy of its local cluster's folder, below ``place``."""
        return self._unpacked("cluster.tar.xz", place) / "cluster"

    def snapshot(self) -> Path:
        """Return its snapshot."""
        file = self._scratch / "snapshot.synod"
        file.write_bytes(lzma.decompress((self._files / "snapshot.synod.xz").read_bytes()))
        return file

    def _unpacked(self, name: str, place: Path) -> Path:
        if not place.exists() or not any(place.iterdir()):
            with tarfile.open(self._files / name) as archive:
                unpack(archive, place)
        return place


def shared(name: str, folders: pytest.TempPathFactory) -> Released:
    """Return a release whose source is unpacked, and so compiled, once for all workers."""
    own = folders.getbasetemp()
    scratch = (own.parent if own.name.startswith("popen-gw") else own) / f"release-{name}"
    scratch.mkdir(exist_ok=True)
    return Released(name, scratch)


@pytest.fixture(scope="session")
def released(tmp_path_factory: pytest.TempPathFactory) -> Released:
    """Return what the first release left."""
    return shared(FIRST, tmp_path_factory)


@pytest.fixture(scope="session")
def second(tmp_path_factory: pytest.TempPathFactory) -> Released:
    """Return the source and the promises of the second release."""
    return shared(SECOND, tmp_path_factory)


@pytest.fixture(scope="session")
def third(tmp_path_factory: pytest.TempPathFactory) -> Released:
    """Return what the third release left."""
    return shared(THIRD, tmp_path_factory)


@pytest.fixture(scope="session")
def fourth(tmp_path_factory: pytest.TempPathFactory) -> Released:
    """Return the source and the promises of 1.0.0."""
    return shared(FOURTH, tmp_path_factory)


@pytest.fixture(scope="session")
def fifth(tmp_path_factory: pytest.TempPathFactory) -> Released:
    """Return the data of 1.1.0."""
    return shared(FIFTH, tmp_path_factory)


@pytest.fixture(scope="session")
def latest(tmp_path_factory: pytest.TempPathFactory) -> Released:
    """Return the source and the promises of 1.1.0."""
    return shared(LATEST, tmp_path_factory)
