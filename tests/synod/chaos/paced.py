"""``python -m synod.chaos`` with slower clients and a fixed set of faults, independent of machine load."""

import runpy
import sys
from functools import partialmethod
from itertools import count, islice
from pathlib import Path

from synod.chaos import network, run, schedule
from synod.chaos.harness import Harness

PAUSE_S = 0.3
SPLIT = schedule.Fault("split", 0.0, 3.0, (schedule.LEADER,), {"clients": "both"})


def rounds(*arguments):
    yield from islice(schedule.rounds(*arguments), 3)
    yield schedule.Round(4, (SPLIT,), calm_s=0.3)
    for number in count(5):
        if has_each_rejection(Path(sys.argv[sys.argv.index("--dir") + 1])):
            return
        yield schedule.Round(number, (), calm_s=1.0)


def has_each_rejection(folder):
    """Return whether each required type of rejection has occurred; slow clients rarely conflict."""
    recorded = "".join(file.read_text() for file in folder.glob("*.jsonl"))
    return all(f'"rejected":{{"reason":"{why}"' in recorded for why in ("read", "expect", "bounds", "set"))


def enclosed(command):
    return network.enclosed([__spec__.name if word == "synod.chaos" else word for word in command])


if __name__ == "__main__":
    run.rounds, run.enclosed = rounds, enclosed
    Harness.start_client = partialmethod(Harness.start_client, pause_s=PAUSE_S)
    runpy.run_module("synod.chaos", run_name="__main__")
