"""The comparison of resource offers with shared state, on a small cluster."""

from dataclasses import replace
from xml.dom import minidom

import pytest

from scripts.omega import __main__ as command
from scripts.omega.experiment import BINPACK, OFFERS, SHARED, SUPPRESS, WAYS, pooled, run
from scripts.omega.schedulers import Framework, Master
from scripts.omega.workload import SERVICES, TASK_DECISION_S, Job, Scenario
from scripts.omega.world import CLUSTER, World

SMALL = Scenario(machines=30, open_part=1, seconds=12, seed=4)


@pytest.mark.slow
def test_a_slow_decision_costs_each_way_something_else():
    offers, shared, binpack = (run(SMALL, way, 8) for way in (OFFERS, SHARED, BINPACK))
    services = [job for job in SMALL.jobs() if job.mix is SERVICES]
    measured = sum(job.arrives_s < SMALL.seconds for job in services)
    assert len(offers.services.jobs) == len(shared.services.jobs) == measured > 1
    assert len(services) > measured, "the last that are measured have competitors too"
    assert not offers.batch.unplaced and not shared.batch.unplaced
    assert offers.offered > 0.2 and shared.offered == 0
    assert offers.services.conflicts > 0, "stale offers are rescinded"
    assert 0 < offers.services.choices < shared.services.choices
    assert binpack.services.conflicts > shared.services.conflicts
    assert binpack.services.wait_s > shared.services.wait_s >= 8 + TASK_DECISION_S


@pytest.mark.slow
def test_a_framework_that_suppresses_holds_less():
    scenario = replace(SMALL, machines=150, seconds=6)
    assert run(scenario, SUPPRESS, 5).offered < run(scenario, OFFERS, 5).offered


def test_a_second_decision_does_not_rest_on_the_offers_of_the_first():
    """They would expire 60 s after they were made."""
    world = World(replace(SMALL, machines=60))
    framework, job = Framework(world, 35, Master(world)), Job(SERVICES, 0, 100, SERVICES.duration_s)
    framework.submit(job)
    while job.decisions < 1:
        world.step()
    assert job.unplaced and not world.state.resource_offers(CLUSTER)
    while job.decisions < 2:
        world.step()
    assert job.conflicts == 0


def test_each_job_counts_the_same_in_a_pool_of_seeds():
    runs = [run(replace(SMALL, seed=seed), BINPACK, 2) for seed in (2, 4)]
    (a, of_a), (b, of_b) = ((it.services.wait_s, len(it.services.jobs)) for it in runs)
    assert a != b and of_a != of_b
    point = pooled(runs)
    assert point.services.wait_s == pytest.approx((a * of_a + b * of_b) / (of_a + of_b))
    assert point.span(lambda it: it.services.wait_s) == (min(a, b), max(a, b))


@pytest.mark.slow
def test_the_command_prints_every_point_and_draws_it(tmp_path, capsys):
    arguments = ["--machines=10", "--open=100", "--seconds=3", "--seeds=2", "--decisions=1"]
    assert command.main([*arguments, f"--plot={tmp_path}/it.svg"]) == 0
    printed = capsys.readouterr().out
    assert printed.count("   1 s ") == len(WAYS) and "seeds 1 to 2" in printed
    assert command.main(arguments) == 0 and capsys.readouterr().out == printed
    assert len(minidom.parse(f"{tmp_path}/it.svg").getElementsByTagName("circle")) == len(WAYS) * 4
    with pytest.raises(SystemExit):
        command.main(["--machines=0"])
    assert "expected a whole number" in capsys.readouterr().err
