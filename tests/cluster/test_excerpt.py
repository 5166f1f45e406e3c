"""A command that reads an excerpt shows what the whole state shows, and does not pay for ended work."""

from contextlib import suppress
from unittest.mock import AsyncMock

import pytest

from cluster import keys, offers
from cluster.ops import ClusterError
from cluster.records import InstanceStatus, Task
from cluster.records.jobs import Dependency
from cluster.state.tables import Tables
from journal.connection import GetReply, ScanReply
from journal.errors import RevisionCompacted, Unavailable
from journal.offers import Offer, Put
from journal.pages import Page
from synod.cli.in_process import _Local
from synod.commands import job_outputs
from tests.harness.sets import in_ci
from tests.support.schedulers.jobs import C, World
from tests.support.schedulers.pools import PoolWorld
from tests.support.schedulers.storm import disturb, stormy_world, submit


class Reads:
    """A client's reads, from a world's key space."""

    def __init__(self, space):
        self.space, self.scans, self.records = space, 0, 0

    async def get_many(self, wanted, at):
        return GetReply(self.space.revision, [self.space.get(key, at) for key in wanted])

    async def scan(self, start, end, at=None, limit=None):
        records, next_key = self.space.scan(start, end, at, limit_keys=limit or 100_000, limit_bytes=2**30)
        page = Page()
        for key, record in records:
            page.append(key, record)
        self.scans, self.records = self.scans + 1, self.records + len(page)
        return ScanReply(self.space.revision, page, next_key)


class Command(_Local):
    def __init__(self, world, *, whole=False):
        self.world, self.parts = world, []
        super().__init__(Reads(world.space), None, self.parts.append, None, None, world if whole else None)
        self.note, self.wall = self.parts.append, lambda: world.now

    async def feed(self):
        self._feed = self.world
        return self.world

    async def shows(self, operation, **params):
        try:
            return await self.call("synod", operation, {"cluster": C, **params}), self.parts
        except ClusterError as error:
            return str(error)


@pytest.fixture(autouse=True)
def _no_agents(monkeypatch):
    async def sources_of_logs(session, _view, attempts):
        state = (await session.shown()).state
        return [{"from": (state.task(C, each.task), state.instance(C, each.instance))} for each in attempts]

    monkeypatch.setattr("synod.commands.jobs.last_lines", sources_of_logs)


async def compare(world, operation, **params):
    command = Command(world)
    assert await command.shows(operation, **params) == await Command(world, whole=True).shows(
        operation, **params
    )
    return command


def run_job(world, name, digits, *steps):
    world.submit(name, *steps or [world.step()], job_id=keys.job_id(name, digits))
    world.complete(keys.job_id(name, digits))


@pytest.fixture
def world():
    world = World(8)
    world.must(offers.create_cluster(C))
    world.script = lambda _task: (1, 0)
    return world


@pytest.mark.parametrize(("seed", "ticks"), in_ci(1, [(0, 18), *((seed, 40) for seed in range(12))]))
async def test_an_excerpt_shows_what_the_whole_state_does(seed, ticks):
    world = stormy_world(seed)
    world.must(offers.create_cluster(C))
    for tick in range(ticks):
        if tick % 3 == 0:
            submit(world, f"j{tick}")
        disturb(world)
        world.run(world.rng.uniform(0, 20))
        world.now += 3
        world.act()  # the scheduler has not seen these reports yet
        job = world.rng.choice(list(world.state.jobs(C)))
        for operation, params in (
            ("ListTasks", {}),
            ("ListJobs", {"active": bool(tick % 2)}),
            ("ListAttempts", {"job": job}),
            ("DescribeJob", {"job": job}),
        ):
            assert (await compare(world, operation, **params))._feed is None


@pytest.mark.parametrize("text", ["a", "a-1", "a-b", "a b", "a_b", "ab", "", "é/"])
async def test_a_name_finds_the_newest_job_or_suggests_others(world, text):
    for name, digits in (("a", "3"), ("a", "1"), ("a", "2"), ("a-b", "4"), ("a b", "5")):
        run_job(world, name, digits)
    world.must(Offer((Put(keys.job(C, "a-6"), b"\xc1"),)))
    command = await compare(world, "DescribeJob", job=text)
    assert (command._feed is None) is (text in ("a", "a-1", "a-b", "a b"))


async def test_a_name_finds_a_job_whose_id_a_program_chose(world):
    run_job(world, "nightly", "1")
    world.submit("nightly", world.step(), job_id="chosen")
    assert (await compare(world, "DescribeJob", job="nightly"))._feed is None


async def test_a_job_that_has_ended_counts_for_one_that_waited_for_it(world):
    run_job(world, "first", "1")
    world.submit("second", world.step(slots=9, after=[Dependency(job="first-1", step="s")]))
    assert (await compare(world, "DescribeJob", job="second"))._feed is None


async def test_a_retried_job_is_active_before_the_scheduler_has_seen_that(world):
    world.script = lambda _task: (1, 1)
    run_job(world, "fails", "1")
    world.must(offers.retry_job(world.job("fails-1")))
    [page] = (await compare(world, "ListJobs", active=True)).parts
    assert [row["job"] for row in page["jobs"]] == ["fails-1"]


async def test_the_stopped_tasks_of_services_are_read(world):
    for name, group in (("served", "service:web"), ("alone", "family:web")):
        task = Task(task_definition=world.define(), cpu=0, memory=0, group=group)
        records = {keys.task: task, keys.status: world.exit_status(task, 1)}
        world.must(Offer(tuple(Put(key(C, "m0", name), record.pack()) for key, record in records.items())))
    state = (await (await compare(world, "ListServices")).shown()).state
    assert [view.id for view in state.tasks(C)] == ["served"]
    assert state.definition(world.define())


async def test_services_are_shown_alike_while_they_start_run_and_lose_a_machine():
    world = PoolWorld()
    world.offer(offers.create_cluster(C))
    world.service("web", 3)
    running = set()
    for step in range(12):
        if step == 9:
            world.set_status(world.state.instances(C)[0].id, InstanceStatus.DRAINING)
        world.run(20)
        assert (await compare(world, "ListServices"))._feed is None
        for name in ("web", "wob"):
            assert (await compare(world, "DescribeService", name=name))._feed is None
        running.add(world.state.counts(C).running)
    assert {0, 3} <= running


@pytest.mark.parametrize("cluster", ["prud", "default", "no/name"])
async def test_an_unknown_cluster_is_compared_with_the_others(world, cluster):
    assert (await compare(world, "ListTasks", cluster=cluster))._feed


async def test_ended_work_is_not_decoded_and_one_job_is_read_alone(world, monkeypatch):
    async def costs():
        decoded, put = [], Tables.put
        with monkeypatch.context() as patch:
            patch.setattr(Tables, "put", lambda *given: decoded.append(given[1]) or put(*given))
            await Command(world).shows("ListTasks")
            await Command(world).shows("ListServices")
            await Command(world).shows("ListJobs", active=True)
            await Command(world).shows("DescribeJob", job="waits")
            await Command(world).shows("DescribeJob", job="one")
            await (command := Command(world)).shows("DescribeJob", job="one-1")
        return sorted(decoded), command.journal.records

    run_job(world, "one", "1")
    world.submit("waits", world.step(slots=9))
    world.run()
    before = await costs()
    run_job(world, "other", "1", world.step(count=20, memory=2))
    assert await costs() == before and all(before)


async def test_the_outputs_of_many_steps_are_listed_in_one_pass(world, monkeypatch):
    world.script = lambda _task: (1, {"exit_code": 0, "output_bytes": 7})
    run_job(world, "wide", "1", *(world.step(f"s{number}", 2) for number in range(30)))
    monkeypatch.setattr("agent.directories.sources.PAGE_TASKS", 25)
    command = await compare(world, "GetJobOutputs", job="wide", only_list=True, index=1)
    assert command.parts == [{"outputs": {f"s{number}/1": 1 for number in range(30)}}]
    assert command.journal.scans < job_outputs.SCANS_MAX


@pytest.mark.parametrize("error", [Unavailable("no leader"), RevisionCompacted(1, 2)])
async def test_an_outage_is_one_error_and_a_compaction_is_none(world, error):
    command = Command(world)
    command.journal.scan = AsyncMock(side_effect=error)
    with suppress(Unavailable):
        await command.shows("ListTasks")
    assert bool(command.parts) is isinstance(error, RevisionCompacted)


async def test_the_unused_definitions_between_used_ones_are_not_read(world):
    async def records_scanned():
        command = Command(world)
        await command.shows("ListTasks")
        state = (await command.shown()).state
        assert all(state.definition(world.define(memory=memory)) for memory in (1, 3, 4))
        return command.journal.records

    world.submit("many", *(world.step(f"s{memory}", memory=memory) for memory in (1, 3, 4)))
    world.run()
    before = await records_scanned()
    world.define(memory=2)
    assert await records_scanned() == before
