"""What agents conclude from a job's records: which archives count, and which are deleted."""

from dataclasses import replace

import pytest

from agent.directories.collector import Collector
from agent.directories.model import Archive, ArchiveRequest, Content, is_needed
from agent.directories.sources import Sources
from cluster import keys
from cluster.codec import RecordInvalid
from cluster.kinds import Kind
from cluster.records.jobs import Attempt, Job, JobState, JobStatus, Outcome, StepProgress, When
from cluster.records.tasks import JobTask
from journal.program.logs import get_logger
from tests.agent.directories.driven import CLUSTER, step
from tests.agent.world import world
from tests.support.agent.stores import local_store

OUTPUT, CHECKPOINT = Content.OUTPUT, Content.CHECKPOINT


async def record(journal, index, number, outcome, job="j", **sizes):
    attempt = Attempt(step="a", index=index, number=number, task="t", instance="i", outcome=outcome, **sizes)
    await journal.put(keys.attempt(CLUSTER, job, "a", index, number), attempt.pack())
    await journal.put(Kind.STEP.key(CLUSTER, job, "a"), StepProgress(highest_attempt=3).pack())


async def submit(journal, job="j", team="", **status):
    steps = step("a", 3), step("b", 1, ("a",)), step("c", 1, ("a",), when=When.ALWAYS)
    await journal.put(keys.job(CLUSTER, job), Job(name=job, steps=steps, team=team).pack())
    await journal.put(keys.job_status(CLUSTER, job), JobStatus(**status).pack())


def save(store, *archives, job="j"):
    for index, number, content in archives:
        store.save(Archive(job, "a", index, number, content), lambda file: file.write(b"x"))


async def test_inputs_are_those_of_the_newest_success(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        journal, sources = here.journal, Sources(here.journal, CLUSTER)

        async def inputs(name):
            task = JobTask(job="j", step=name, index=0, attempt=1, inputs=("a",))
            return {place.path: it.archive.number for it, place in (await sources.inputs(task)).items()}

        await submit(journal)
        for index in range(3):
            await record(journal, index, 1, Outcome.SUCCEEDED, output_bytes=1)
        assert await inputs("b") == {"a/0": 1, "a/1": 1, "a/2": 1}
        await record(journal, 0, 2, Outcome.SUCCEEDED, output_bytes=1)
        await record(journal, 1, 2, Outcome.SUCCEEDED)
        await record(journal, 2, 2, Outcome.FAILED, output_bytes=1)
        await journal.put(Kind.STEP.key(CLUSTER, "j", "a"), StepProgress(failed="2").pack())
        assert await inputs("b") == {"a/0": 2, "a/2": 1}
        assert await inputs("c") == {"a/0": 2}
        await journal.put(Kind.STEP.key(CLUSTER, "j", "a"), StepProgress(skipped="0-1", rerun="0-2").pack())
        assert await inputs("c") == {"a/2": 1}, "what is being computed again is not left out"


async def test_only_what_can_never_count_again_is_deleted(tmp_path):
    async with world(tmp_path) as here:
        journal, store = here.journal, local_store(tmp_path / "jobs", 100)
        collector = Collector(journal, CLUSTER, store, get_logger())
        await submit(journal)
        await record(journal, 0, 1, Outcome.FAILED, checkpoint_bytes=1)
        await record(journal, 0, 2, Outcome.PREEMPTED, checkpoint_bytes=1)
        await record(journal, 0, 3, Outcome.FAILED)
        await record(journal, 1, 1, Outcome.LOST)
        await record(journal, 1, 2, Outcome.SUCCEEDED, output_bytes=1)
        await record(journal, 1, 3, Outcome.SUCCEEDED, output_bytes=1)
        kept = [(0, 2, CHECKPOINT), (1, 3, OUTPUT), (2, 1, OUTPUT)]  # the last has no outcome yet
        save(store, *kept, (0, 1, CHECKPOINT), (1, 1, OUTPUT), (1, 1, CHECKPOINT), (1, 2, OUTPUT))
        save(store, (0, 1, OUTPUT), job="gone")
        await collector.collect()
        assert ([each[2:] for each in store.archives("j")], store.jobs()) == (kept, ["j"])
        await submit(journal, state=JobState.FAILED)
        await collector.collect()
        assert store.used == 3, "it may be retried"
        await submit(journal, state=JobState.SUCCEEDED)
        await collector.collect()
        assert [each[2:] for each in store.archives("j")] == kept[1:]


async def test_a_tasks_last_failed_output_is_kept_until_it_succeeds(tmp_path):
    async with world(tmp_path) as here:
        journal, store = here.journal, local_store(tmp_path / "jobs", 100)
        await submit(journal)
        for index, last in enumerate((Outcome.FAILED, Outcome.SUCCEEDED)):
            for number in (1, 2):
                await record(journal, index, number, Outcome.FAILED, output_bytes=1)
                save(store, (index, number, OUTPUT))
            await record(journal, index, 3, last)
        await Collector(journal, CLUSTER, store, get_logger()).collect()
        assert [each[2:] for each in store.archives("j")] == [(0, 2, OUTPUT)]


async def test_room_is_made_from_the_jobs_that_ended_first(tmp_path):
    async with world(tmp_path) as here:
        store = local_store(tmp_path / "jobs", 3)
        collector = Collector(here.journal, CLUSTER, store, get_logger())
        await submit(here.journal, "a-runs", state=JobState.RUNNING)
        await submit(here.journal, "b-late", state=JobState.FAILED, ended_at=2.0)
        await submit(here.journal, "c-early", state=JobState.SUCCEEDED, ended_at=1.0)
        for job in ("a-runs", "b-late", "c-early"):
            save(store, (0, 1, OUTPUT), job=job)
        for size, left in [(4, 3), (1, 2), (3, 2), (2, 1)]:
            await collector.make_room(size, "")
            assert store.jobs() == ["a-runs", "b-late", "c-early"][:left]


async def test_room_is_made_by_the_team_that_holds_most(tmp_path):
    async with world(tmp_path) as here:
        store = local_store(tmp_path / "jobs", 8)
        await submit(here.journal, "modest", "a", state=JobState.SUCCEEDED, ended_at=1.0)
        await submit(here.journal, "ended", "b", state=JobState.SUCCEEDED, ended_at=2.0)
        await submit(here.journal, "runs", "b", state=JobState.RUNNING)
        for job, count in (("modest", 1), ("ended", 1), ("runs", 6)):
            save(store, *((index, 1, OUTPUT) for index in range(count)), job=job)
        store = local_store(tmp_path / "jobs", 8)
        collector = Collector(here.journal, CLUSTER, store, get_logger())
        for team, size, left in [
            ("b", 2, {"ended": 1, "runs": 6}),
            ("a", 1, {"runs": 6}),
            ("a", 3, {"runs": 4}),
            ("c", 4, {"runs": 4}),
        ]:
            await collector.make_room(size, team)
            assert store.sizes() == {"modest": 1, **left}


def test_a_task_needs_its_own_checkpoint_and_its_own_half_of_a_pair():
    reader = Attempt(step="b", index=1, number=2, task="t")
    request = ArchiveRequest(
        cluster="c", job="j", step="a", content=OUTPUT, indexes=(1,), numbers=(1,), sizes=(1,)
    )
    paired, other = step("b", 3, ("a",), each=True), replace(request, indexes=(2,))
    assert is_needed(request, reader, paired)
    assert not is_needed(other, reader, paired)
    assert is_needed(other, reader, step("b", 3, ("a",)))
    assert is_needed(replace(request, step="b", content=CHECKPOINT), reader, paired)
    assert not is_needed(replace(request, content=CHECKPOINT), reader, paired)
    assert not is_needed(replace(other, step="b", content=CHECKPOINT), reader, paired)
    for wrong in ({"job": "../j"}, {"step": ""}, {"indexes": [-1]}, {"numbers": []}, {"content": "x"}):
        with pytest.raises(RecordInvalid):
            ArchiveRequest.from_map({**request.to_map(), **wrong})
