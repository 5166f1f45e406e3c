"""FUSE disks, and clusters on them."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

import pytest

from synod.chaos.fuse.disk import FuseDisk, FuseMissing, python
from tests.synod.chaos.conftest import Chaos
from tests.synod.fuse.cluster import plan


@pytest.fixture(scope="module")
def disks(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[int], dict[int, FuseDisk]]]:
    """Yield a function that mounts disks for this module. Skips without FUSE; in CI any skip is a failure."""
    try:
        interpreter = python()
    except FuseMissing as missing:
        pytest.skip(str(missing))
    with ExitStack() as stack, pytest.MonkeyPatch.context() as patch:
        patch.setattr("synod.chaos.fuse.disk.python", lambda: interpreter)  # a search starts a subprocess

        def mount(count: int) -> dict[int, FuseDisk]:
            folder = tmp_path_factory.mktemp("disks")
            mounted = {}
            for number in range(1, count + 1):
                mounted[number] = FuseDisk(folder / f"disk-{number}", log=folder / f"disk-{number}.log")
                stack.callback(mounted[number].unmount)
            return mounted

        yield mount


@pytest.fixture
def stormy(tmp_path: Path, disks: Callable[[int], dict[int, FuseDisk]]) -> Iterator[Callable[..., Chaos]]:
    """Yield a function that starts a chaos cluster with recorded clients; ``program`` runs as each node."""
    clusters: list[Chaos] = []

    def start(program: Sequence[str] = ("-m", "synod"), nodes: int = 3) -> Chaos:
        chaos = Chaos(tmp_path, nodes, plan(tmp_path, disks(nodes), program))
        clusters.append(chaos)
        return chaos

    yield start
    for cluster in clusters:
        cluster.close()
