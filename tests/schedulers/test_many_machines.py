"""What schedulers do for one task or one agent does not grow with the cluster."""

import random
from collections import Counter
from dataclasses import replace

import pytest

from cluster import keys
from cluster.controller import Context
from schedulers.losses import Losses
from schedulers.placement import shortlist
from schedulers.service.controller import ServiceController
from tests.harness.sets import long
from tests.schedulers.service_world import CLUSTER, ServiceWorld
from tests.support.controllers import offers_of
from tests.support.schedulers.placement import plan, request, state_of
from tests.support.work import calls_during

ZONE, HOST = "spread:attribute:zone", "spread:host"


@pytest.mark.parametrize("levels", [(ZONE, HOST), (HOST, ZONE), (HOST,)])
@pytest.mark.parametrize("seeds", [15, long(60)])
def test_each_task_of_a_shortlist_goes_to_one_of_the_best_instances(seeds, levels, monkeypatch):
    def rank(name):
        in_zone = sum(tasks[other] for other in zones if zones[other] == zones[name])
        return [in_zone if level == ZONE else tasks[name] for level in levels]

    monkeypatch.setattr(shortlist, "INSTANCES_MIN", 0)
    for seed in range(seeds):
        rng = random.Random(seed)
        zones = {f"i{number}": rng.choice([*"aaaabc", "", None, None]) for number in range(30)}
        tasks, room = (Counter({name: rng.choice([0, 0, 1, 2]) for name in zones}) for _ in range(2))
        absent, leaving = rng.sample(list(zones), 3), Counter(rng.sample(list(zones), 5))
        fields = {
            name: {"cpu": 100 * room[name], "tasks": tasks[name], "alive": name not in absent}
            | {"attributes": {} if zone is None else {"zone": zone}}
            for name, zone in zones.items()
        }
        asked = replace(request(rng.choice([1, 2, 3, 6, 40]), " ".join(levels)), leaving=leaving)
        made = plan(state_of(**fields), asked, seed)
        tasks, room = tasks - leaving, room - Counter(absent * 2)
        assert len(made.placements) == min(asked.count, room.total())
        for name in made.placements:
            assert room[name] and rank(name) == min(map(rank, +room)), seed
            tasks[name] += 1
            room[name] -= 1


def test_a_spread_looks_at_few_instances_even_if_a_zone_is_lost():
    def calls(machines):
        fields = {f"i{n}": {"attributes": {"zone": "abc"[n % 3]}, "alive": n % 3} for n in range(machines)}
        state = state_of(**fields)
        return calls_during(lambda: plan(state, request(10, f"{ZONE} {HOST}")))

    assert calls(1_500) < 1.5 * calls(300)


def test_looking_for_losses_passes_connected_instances_by():
    state = state_of(**{f"i{number}": {"alive": number} for number in range(300)})
    assert calls_during(lambda: Losses().look(state, ["c"], 0.0)) < 150


def test_an_agent_wakes_the_services_that_it_may_concern():
    def woken(instance):
        context = Context(here.state, here.now, random.Random(1), here.now)
        list(offers_of(controller, context))
        changed = keys.parse(keys.alive(CLUSTER, instance))
        return {name for _, name in controller.keys_for(context, changed) if name}

    here, controller = ServiceWorld(), ServiceController(healthy_after_s=0)
    here.add_instance("a")
    here.create("web", desired=1)
    here.run_until(here.steady, 100)
    here.add_instance("b")
    assert (woken("a"), woken("b")) == ({"web"}, set())
    here.create("daemon", daemon=True)
    here.create("waiting", desired=50)
    here.run(100)
    assert woken("unused") == {"daemon", "waiting"}
    here.disconnect("a")
    here.disconnect("b")
    here.run(5)
    assert "web" in woken("unused"), "its grace begins when any agent is back"
