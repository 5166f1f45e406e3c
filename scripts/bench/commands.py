"""The CPU time of commands, beside that of importing their libraries: ``make bench-commands``.

Two secure clusters get the same real work. One of them then ages: it gets copies of an ended job's records.
"""

import argparse
import os
import resource
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from cluster.keys import DEFAULT_CLUSTER
from cluster.kinds import Kind
from cluster.records.jobs import Job
from journal.offers import Offer, Put, prefix_range
from journal.sync import connect
from synod.local import LocalCluster

PEER = ("-c", "import trio, click, msgpack, ssl")
COMMANDS = (
    "ps",
    "service list",
    "service show web",
    "instance list",
    "job list",
    "job list --active",
    "job show one",
    "job show held",
)
JOBS, TASKS_OF_JOB = 2_500, 4


def cpu_s(cluster: LocalCluster, *arguments: str) -> float:
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    environment = os.environ | {"SYNOD_DIR": str(cluster.folder)}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    done = subprocess.run([sys.executable, "-P", *arguments], env=environment, capture_output=True, text=True)
    if done.returncode:
        sys.exit(f"{' '.join(arguments)} failed: {done.stderr}")
    return float(sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before)


def synod(cluster: LocalCluster, command: str) -> float:
    return cpu_s(cluster, "-m", "synod", *command.split())


@contextmanager
def working_cluster() -> Iterator[LocalCluster]:
    with TemporaryDirectory(prefix="synod-commands-") as directory:
        cluster = LocalCluster.create(
            Path(directory, "cluster"), nodes=1, agents=1, schedulers=1, tls="require"
        )
        try:
            cluster.start()
            cluster.wait_ready(60)
            cluster.wait_agents(60)
            for name, option in (("one", "--wait"), ("held", "--hold")):
                file = Path(directory, name, f"{name}.yaml")
                file.parent.mkdir()
                file.write_text("tasks: {main: {command: 'true'}}")
                synod(cluster, f"job run {file} {option}")
            synod(cluster, "service create web --count 2 --healthy-after 0 -- sleep 3600")
            yield cluster
        finally:
            cluster.stop()


def age(cluster: LocalCluster) -> None:
    with connect(cluster.endpoints, **cluster.terms) as journal:

        def values(prefix: bytes) -> dict[bytes, bytes]:
            return {
                key[len(prefix) :]: record.value for key, record in journal.scan(*prefix_range(prefix)).items
            }

        tasks, statuses = (values(kind.key(DEFAULT_CLUSTER)) for kind in (Kind.TASK, Kind.STATUS))
        [ended] = (name for name, status in statuses.items() if b"STOPPED" in status)
        (digits, job), *parts = values(Kind.JOB.key(DEFAULT_CLUSTER, "one-")).items()
        for number in range(JOBS):
            key = Kind.JOB.key(DEFAULT_CLUSTER, f"old-{number}")
            puts = [Put(key, replace(Job.unpack(job), name="old").pack())]
            puts += [Put(key + name.removeprefix(digits), value) for name, value in parts]
            for index in range(TASKS_OF_JOB):
                place = DEFAULT_CLUSTER, "0" * 32, f"{number:016x}{index:016x}"
                puts += (
                    Put(Kind.TASK.key(*place), tasks[ended]),
                    Put(Kind.STATUS.key(*place), statuses[ended]),
                )
            journal.offer(Offer(tuple(puts)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--turns", type=int, default=15, help="of each command; medians are shown")
    turns = parser.parse_args().turns
    with working_cluster() as young, working_cluster() as old:
        age(old)
        print(f"{'command':20} {'CPU s':>6} {'÷ imports':>10}  after {JOBS * TASKS_OF_JOB:,} tasks ÷ before")
        for command in COMMANDS:
            times = [(cpu_s(young, *PEER), synod(young, command), synod(old, command)) for _ in range(turns)]
            rows = [(before, before / peer, after / before) for peer, before, after in times]
            print("{:20} {:6.2f} {:10.2f} {:10.2f}".format(command, *map(median, zip(*rows, strict=True))))


if __name__ == "__main__":
    main()
