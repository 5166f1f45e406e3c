"""Random jobs of several teams, and random faults."""

from cluster import offers
from cluster.records.jobs import Dependency, When
from tests.support.schedulers.jobs import SLOT, C, Copy, World

TEAMS = ("", "greedy", "bursty", "small")


def submit(world, name):
    rng, steps = world.rng, []
    team = rng.choice(TEAMS)
    for number in range(rng.randint(1, 4)):
        gang = rng.random() < 0.2
        count = rng.randint(1, 2 if gang else 25 if team == "greedy" else 4)
        after = [each.name for each in steps if rng.random() < 0.5]
        if not number and world.state.jobs(C) and rng.random() < 0.2:
            after.append(Dependency(job=rng.choice(list(world.state.jobs(C))), step="s0"))
        options = {"gang": True} if gang else rng.choice([{}, {}, {"parallel": 2}, {"sequential": True}])
        steps.append(
            world.step(
                f"s{number}",
                count,
                slots=rng.choice([0.5, 1, 1, 2] if gang or team == "small" else [0.5, 1, 1, 2, 4]),
                after=after,
                when=rng.choice([When.SUCCESS] * 4 + [When.ALWAYS, When.FAILURE]),
                attempts=rng.randint(1, 3),
                timeout_s=rng.choice([None, 40.0]),
                preemptible=rng.random() < 0.8,
                **options,
            )
        )
    world.submit(name, *steps, team=team, priority=9_999 if team == "greedy" else rng.choice([0, 0, 5]))


def disturb(world):
    rng, draw = world.rng, world.rng.random()
    machine, jobs = rng.choice(world.state.instance_ids(C)), [world.job(it) for it in world.state.jobs(C)]
    if draw < 0.1:
        (world.disconnect if world.state.instance(C, machine).connected else world.connect)(machine)
    elif draw < 0.2:
        world.copies[rng.randrange(len(world.copies))] = Copy(world)
    elif draw < 0.23 and (live := [it for it in jobs if not it.state.has_ended and not it.job.cancellation]):
        world.cancel(rng.choice(live).id)
    elif draw < 0.3 and (failed := [it for it in jobs if it.state in ("FAILED", "CANCELLED")]):
        world.must(offers.retry_job(rng.choice(failed)))
    elif draw < 0.5:
        for task in [it for it in world.state.tasks(C) if it.stopped and it.instance not in world.old_agents]:
            world.forget(task)


def stormy_world(seed):
    world = World(4, 4, 4, 2, seed=seed)
    world.copies, world.stop_s, world.old_agents = [Copy(world), Copy(world)], 3, {"m3"}
    world.script = lambda _task: (world.rng.uniform(1, 50), int(world.rng.random() < 0.15))
    world.share("greedy", maximum={"cpu": 9 * SLOT})
    world.share("bursty", weight=2, guaranteed={"cpu": 4 * SLOT}, priority_max=5)
    world.share("small", maximum={"tasks": 2})
    return world
