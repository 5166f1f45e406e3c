"""What a team's jobs took, by month."""

from datetime import UTC, datetime

from cluster.batch.sharing import usage_in
from cluster.offers.jobs import retry_job
from cluster.records.usage import Usage, by_month, month_of
from tests.support.schedulers.jobs import World


def test_an_attempt_is_divided_among_its_months():
    new_year = datetime(2027, 1, 1, tzinfo=UTC).timestamp()
    assert dict(by_month(new_year - 10, new_year + 30, cpu_s=8, cores=2, gib=0.5, gpus=1)) == {
        "2026-12": Usage(cpu_ms=2_000, core_ms=20_000, gib_ms=5_000, gpu_ms=10_000),
        "2027-01": Usage(attempts=1, cpu_ms=6_000, core_ms=60_000, gib_ms=15_000, gpu_ms=30_000),
    }


def test_a_wrong_clock_makes_no_negative_or_endless_use():
    amounts = {"cpu_s": 1, "cores": 1, "gib": 1, "gpus": 0}
    assert [usage for _, usage in by_month(9e9, 5, **amounts)] == [Usage(attempts=1, cpu_ms=1000)]
    for cpu_s in (-1, 1e17, float("nan")):
        assert all(0 <= it.cpu_ms < 1 << 32 for _, it in by_month(0, 1, **amounts | {"cpu_s": cpu_s}))
    assert len([*by_month(-1e30, 1e30, **amounts)]) < 70


def test_use_outlives_a_retry_and_the_deletion_of_jobs():
    world = World(4)
    world.share("lab")
    for name in "abc":
        world.submit(name, world.step("s", memory=1024), team="" if name == "c" else "lab", keep_s=100)
    world.run(10)
    for task in world.running():
        world.finish(task, 1)
    world.run()
    world.must(retry_job(world.job("a"), None))
    world.run(5)
    world.finish(*world.running())
    world.run()

    def used():
        teams = usage_in(world.state, world.cluster, month_of(world.now))
        return {team: (usage.attempts, usage.gib_ms) for team, usage in teams.items()}

    assert used() == {"lab": (3, 25_000), "": (1, 10_000)}
    world.run(200)
    assert not world.state.jobs(world.cluster) and used() == {"lab": (3, 25_000), "": (1, 10_000)}
