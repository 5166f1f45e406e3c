"""Deleting jobs, checking one without submitting it, and waiting for cancelled tasks, on virtual time."""

from dataclasses import replace

import pytest
import trio

from cluster.batch.submission import Submission
from cluster.records.bundles import Bundle, JobFiles
from cluster.storage.bundles import files_key
from cluster.syntax.time_zones import zone_of
from schedulers.schedule.decide import decide
from synod.jobs.file import read_job
from tests.agent.world import CLUSTER
from tests.api.test_job_triggers import TIMES, job
from tests.support.api.tenants import Refused, shared_cluster

pytestmark = pytest.mark.slow

DIGEST = "a" * 64
FILES = files_key(CLUSTER, "data", DIGEST)


def processes(more):
    """Return a job that these agents can run, if an operator submits it."""
    text = f"team: data\ntasks: {{a: {{command: x, cpu: 100, memory: 10, {more}}}}}"
    return read_job(text.encode(), "report", "/report.yaml").to_params()


async def submit(shared, submission=None, caller="data", **params):
    return (await shared.command(caller, "SubmitJob", submission=submission or job(), **params))["job"]


async def end(shared, job_id):
    await shared.command("admin", "CancelJob", job=job_id)
    await shared.until(lambda state: state.job(CLUSTER, job_id).state.has_ended)


async def keys_with(shared, text):
    records = await shared.here.journal.scan(b"a", b"d")
    return [key for key, _ in records.items if text.encode() in key]


async def test_a_team_deletes_its_own_ended_jobs_that_nothing_waits_for(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as shared:
        first = await submit(shared, processes("count: 3"), "admin")
        await shared.until(lambda state: len(state.job(CLUSTER, first).open) == 3)
        with pytest.raises(Refused, match=f"job {first} has not ended"):
            await shared.command("data", "DeleteJob", job=first)
        # The cleanup never finds a machine, so the job outlasts the first one.
        text = b"tasks: {a: {image: x}, cleanup: {image: x, after: a, when: always}}"
        waiting = read_job(text, "later", "/later.yaml").to_params()
        own, foreign = [await submit(shared, waiting, caller, after=[first]) for caller in ("data", "admin")]
        await end(shared, first)
        with pytest.raises(Refused, match=f"depend on job {first}: {own}, 1 that are not shown$"):
            await shared.command("data", "DeleteJob", job=first)
        for dependent in (own, foreign):
            await end(shared, dependent)
        for caller, job_id in (("zebra", first), ("data", foreign)):
            with pytest.raises(Refused, match="has no job"):
                await shared.command(caller, "DeleteJob", job=job_id)

        used = await shared.command("admin", "ListUsage")
        assert any(key.startswith(b"attempt/") for key in await keys_with(shared, first))
        assert (await shared.command("data", "DeleteJob", job="report"))["removed"] == first
        assert not await keys_with(shared, first)
        assert (await shared.command("admin", "ListUsage"))["teams"] == used["teams"] != []


async def test_a_retry_says_that_the_job_it_waited_for_is_gone(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path, agents="a") as shared:
        first = await submit(shared)
        second = await submit(shared, after=[first])
        for job_id in (second, first):
            await end(shared, job_id)
        await shared.command("data", "DeleteJob", job=first)
        retried = await shared.command("data", "RetryJob", job=second, wait=True)
        assert retried["reason"] == f"a: job {first} has expired or was deleted"


async def test_a_job_that_takes_many_offers_is_deleted_whole(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("schedulers.job.collect.KEYS_AT_ONCE", 2)
    async with shared_cluster(tmp_path, agents="a") as shared:
        large = await submit(shared, processes("count: 5"), "admin")
        await shared.until(lambda state: len(state.job(CLUSTER, large).open) == 5)
        await end(shared, large)
        await shared.command("data", "DeleteJob", job=large)
        assert not await keys_with(shared, large)


async def test_a_scheduled_job_stays_until_its_run_is_recorded(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.commands.job_removal.RECORDED_S_MAX", 1)
    async with shared_cluster(tmp_path, agents="a", kinds=["queue"]) as shared:
        await shared.command("data", "PutJobSchedule", **TIMES, submission=job())
        view = shared.state.schedule(CLUSTER, "data-report")
        await shared.here.journal.offer(
            decide(view, shared.state, view.schedule.created_at + 61, zone_of).offer
        )
        [run] = (await shared.command("data", "ListRuns", name="data-report"))["runs"]
        await end(shared, run["job"])
        with pytest.raises(Refused, match="schedule/data-report has not yet recorded"):
            await shared.command("data", "DeleteJob", job=run["job"])


async def test_files_go_with_their_last_job_and_never_from_under_a_new_one(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("synod.commands.submission.FRESH_S", 9)  # this clock starts at 0
    async with shared_cluster(tmp_path, agents="a") as shared:
        journal = shared.here.journal
        await trio.sleep(10)
        bundle = Bundle(digest=DIGEST, team="data", homes=("a",), copies=("a",), used_at=trio.current_time())
        await journal.put(FILES, bundle.pack())
        with_files = replace(Submission.from_map(job()), files=JobFiles(digest=DIGEST)).to_params()
        jobs = [await submit(shared, with_files) for _ in range(2)]
        for job_id in jobs:
            await end(shared, job_id)
        await shared.command("data", "DeleteJob", job=jobs[0])
        assert await journal.get(FILES), "a retry of the other would need them"

        offer, late = journal.offer, []

        async def submit_first(sent, **options):
            if sent.label == "forget files" and not late:
                late.append(await submit(shared, with_files))
            return await offer(sent, **options)

        monkeypatch.setattr(journal, "offer", submit_first)
        await shared.command("data", "DeleteJob", job=jobs[1])
        assert late and await journal.get(FILES)
        await end(shared, late[0])
        await shared.command("data", "DeleteJob", job=late[0])
        assert not await journal.get(FILES)


async def test_a_dry_run_is_refused_and_warned_as_a_submission_is(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.auth.policy.charging.UNFINISHED_JOBS_MAX", 1)
    async with shared_cluster(tmp_path, agents="a", schedulers=0) as shared:

        async def outcome(caller, submission, **params):
            try:
                await shared.command(caller, "SubmitJob", submission=submission, **params)
            except Refused as refusal:
                return str(refusal)
            return "; ".join(shared.notes)

        for caller, submission, params, expected in (
            ("zebra", job(head="team: data"), {}, "not a member"),
            ("data", job(more=", container: {privileged: true}"), {}, "privileged"),
            ("data", job(head="files: true"), {}, "it has none"),
            ("data", job(), {"after": ["nothing"]}, "has no job nothing"),
            ("data", processes("gang: true, count: 60"), {}, "until machines are added"),
            ("data", job(), {}, "1 unfinished jobs"),
        ):
            before = await keys_with(shared, "")
            said = await outcome(caller, submission, **params, dry_run=True)
            assert expected in said and await keys_with(shared, "") == before
            assert said == await outcome(caller, submission, **params)
        assert "would get a default one" in await outcome("admin", job(head="team: new"), dry_run=True)
        assert "new" not in shared.state.shares(CLUSTER)


@pytest.mark.parametrize(("more", "left"), [("", {"running": 2, "cancelled": 1}), (", gang: true", {})])
async def test_a_cancellation_waits_for_its_own_tasks_only(tmp_path, autojump_clock, more, left):
    async with shared_cluster(tmp_path, agents="ab") as shared:
        job_id = await submit(shared, processes(f"count: 3{more}"), "admin")
        await shared.until(lambda state: state.job(CLUSTER, job_id).tallies()["a"].running == 0b111)
        chosen = {"job": job_id, "step": "a", "index": 1}
        result = await shared.command("data", "CancelJob", **chosen, wait=True)
        counts = {state: count for state, count in result["steps"][0]["tasks"].items() if count}
        assert result["left"] and counts == (left or {"cancelled": 3})
        assert result["resume"][1].items() >= chosen.items()
        assert not (await shared.command("data", "CancelJob", **chosen, wait=True))["left"]
