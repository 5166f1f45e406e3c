"""What lets several workers run tests side by side."""

import fcntl
import json
import random
import sys
from collections import Counter, defaultdict
from contextlib import suppress
from pathlib import Path

import pytest

from synod.local import state

FIXED_PORTS = ("tests/released/test_folders.py", "tests/released/test_securing.py")
"""These open the same recorded cluster, whose addresses are part of its data. So one worker runs both."""
DURATIONS = Path(__file__).with_name("durations.json")
"""Seconds of the longer files. ``python -m tests.harness.workers build/test*.json`` writes it."""
DURATION_S_MIN = 30
NEIGHBOURS_MAX = 10
"""So many consecutive ports of a worker stay clear of the next worker's."""


def first_ports(worker, workers):
    """Return where a worker's free ports may begin.

    Without root, workers share a network, and a port that was found free, or whose node is killed for a
    moment, must not be taken by another worker. A node's other ports are whole hundreds above its first, so
    each worker gets its own part of every hundred.
    """
    width = 100 // workers
    own = range(worker * width, worker * width + max(1, width - NEIGHBOURS_MAX))
    return [hundred + port for hundred in range(15_000, 30_000, 100) for port in own]


def pytest_addoption(parser):
    parser.addoption(
        "--shuffle", type=int, metavar="SEED", help="Run files, and their tests, in a random order."
    )


def pytest_configure(config):
    if worker := getattr(config, "workerinput", None):
        number, count = int(worker["workerid"].removeprefix("gw")), worker["workercount"]
        state._FREE_PORTS = first_ports(number % count, count)


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """One worker compiles a file, and the others find it in the cache. That is most of a first collection."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        with suppress(OSError):  # NFS refuses
            fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


def _shared_cluster(item):
    """Return the directory whose cluster a test uses: that of a fixture with the scope ``package``."""
    if item.nodeid.startswith(FIXED_PORTS):
        return FIXED_PORTS[0]
    fixtures = (definitions[-1] for definitions in item._fixtureinfo.name2fixturedefs.values())
    return next((fixture.baseid for fixture in fixtures if fixture.scope == "package"), None)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config, items):
    """One worker runs a whole file, and all files that share a cluster. Long groups start first, so that the
    workers end together."""
    if (seed := config.getoption("--shuffle")) is not None:
        random.Random(seed).shuffle(items)
        items.sort(key=lambda item: [random.Random(f"{seed} {part}").random() for part in item.path.parts])
    if not hasattr(config, "workerinput"):
        return
    clusters = {item.path: directory for item in items if (directory := _shared_cluster(item))}
    groups = defaultdict(list)
    for item in items:
        name = clusters.get(item.path) or item.nodeid.partition("::")[0]
        item.add_marker(pytest.mark.xdist_group(name))
        groups[name].append(item)

    durations = json.loads(DURATIONS.read_text()) if seed is None else {}

    def seconds(group):
        return sum(durations.get(file, 0) for file in {item.nodeid.partition("::")[0] for item in group})

    items[:] = [item for group in sorted(groups.values(), key=seconds, reverse=True) for item in group]


def keep_durations(*times_files):
    seconds = Counter()
    for file in times_files:
        for test, times in json.loads(Path(file).read_text()).items():
            seconds[test.partition("::")[0]] += times["elapsed_s"]
    longer = {file: round(total) for file, total in seconds.most_common() if total >= DURATION_S_MIN}
    DURATIONS.write_text(json.dumps(longer, indent=0) + "\n")


if __name__ == "__main__":
    keep_durations(*sys.argv[1:])
