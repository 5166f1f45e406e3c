"""Random work, faults and lagging schedulers on virtual time. ``PoolWorld`` checks every commit."""

import os
import random
from math import inf

import pytest

from cluster import keys
from cluster.records import SchedulingStrategy, VolumeHome
from cluster.records.pools import MachineState, Switch
from tests.harness.sets import in_ci
from tests.support.schedulers.jobs import C
from tests.support.schedulers.pools import BOOT_S, IDLE_S, JOIN_S, PoolWorld, items

pytestmark = pytest.mark.slow


SEEDS = int(os.environ.get("SYNOD_POOL_SEEDS", "4"))
MAXIMUM = 40


def storm(seed):
    rng = random.Random(seed)
    protection = rng.choice(list(Switch))
    w = PoolWorld(
        seed=seed,
        copies=2,
        maximum=MAXIMUM,
        minimum=rng.choice([0, 0, 2]),
        scaling={
            "target_capacity": rng.choice([100, 100, 70]),
            "maximum_scaling_step_size": rng.choice([3, 99]),
        },
        group={"managed_termination_protection": protection},
    )
    w.add_pool("q", slots=2, maximum=2)
    w.share("a", maximum={"tasks": 5})
    w.stop_s = rng.choice([0, 30])
    w.boot = lambda _name: rng.choice([inf, "no capacity", *[rng.uniform(5, BOOT_S)] * 10])
    w.script = lambda task: (rng.uniform(5, 400) if task.task.job else inf, 0)
    if rng.random() < 0.5:
        w.service("logs", 0, slots=0.25, scheduling_strategy=SchedulingStrategy.DAEMON)
    counts, volumes, killed, jobs = {}, set(), set(), []
    for number in range(14):
        joined = [it for it in w.machines(MachineState.JOINED) if it not in killed]
        match rng.choice(["service", "service", "job", "job", "volume", "kill", "restart", "lag"]):
            case "service":
                name = rng.choice(["small", "large", "split"])
                counts[name] = rng.choice([0, 1, 3, 8])
                pools = items("q", "p") if name == "split" else ()
                w.service(name, counts[name], slots=1 + (name == "large"), capacity_provider_strategy=pools)
            case "job":
                step = w.step(count=rng.randint(1, 5), slots=rng.choice([1, 3]), gang=rng.random() < 0.3)
                jobs.append(f"j{number}")
                w.submit(jobs[-1], step, team=rng.choice(["", "a"]))
            case "volume" if joined:
                volumes.add(home := rng.choice(joined))
                w.put(keys.volume(C, f"v{number}"), VolumeHome(name=f"v{number}", instance=home))
            case "kill" if len(joined) > 1:
                killed.add(victim := rng.choice(joined))
                w.disconnect(victim)
            case "restart":
                w.restart()
            case "lag":
                late = w.copies.pop()
                late.follow()
                decided = late.decide()
                w.run(rng.uniform(0, IDLE_S))
                late.submit(decided)
                w.copies.append(late)
        w.run(rng.choice([0, 1, 60, IDLE_S + 1]))
    return w, counts, volumes, killed, jobs


@pytest.mark.parametrize("seed", in_ci(1, range(SEEDS)))
def test_all_work_runs_nothing_is_lost_and_the_pools_come_to_rest(seed):
    w, counts, volumes, killed, jobs = storm(seed)
    w.boot = lambda _name: BOOT_S
    w.run(20 * JOIN_S)
    assert {str(w.job(name).state) for name in jobs} <= {"SUCCEEDED"}
    for name, count in counts.items():
        assert sum(it.task.service == name and it.instance not in killed for it in w.running()) == count
    written = len(w.commits)
    w.run(20 * JOIN_S)
    assert len(w.commits) == written, f"it flaps: {w.acts()[-6:]}"
    assert not w.machines(MachineState.REQUESTED, MachineState.DRAINING)

    for name in counts:
        w.service(name, 0)
    w.run(3 * IDLE_S)
    left, minimum = set(w.machines()), w.outlook().pool.record.minimum
    assert volumes <= left and not w.machines(pool="q")
    assert len(left - (volumes & killed)) == max(minimum, len(volumes - killed))
    for earlier in (it for it in w.decisions if it.act == "REQUEST"):
        assert earlier.desired > earlier.size
