"""What an agent keeps of the logs of a job's removed tasks."""

import random
import sqlite3
from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from agent.features.logs import Logs
from agent.logs.lines import Batch, Line, Wanted, page_of
from agent.logs.packing import parcel_of
from agent.options import AgentOptions
from agent.store.job_logs import Origin
from cluster import keys
from cluster.records.tasks import JobTask
from tests.agent.logs.test_log_moved import KEPT, packed
from tests.support.agent.log_keeper import STOPPED, Machine
from tests.support.agent.processes import local_task
from tests.support.agent.stores import job_logs


def parcel(*texts):
    lines = [Line(place, place + 1, 7, text) for place, text in enumerate(texts)]

    async def read(wanted):
        return page_of(filter(wanted.fits, reversed(lines)), wanted)[0]

    return trio.run(parcel_of, read)


def put(logs, task, team="a", has_failed=False, job="j", size=1000):
    logs.put(
        Origin(str(task), "main", job, team, has_failed, task), parcel(random.Random(task).randbytes(size))
    )


def texts(logs, task, **wanted):
    page = logs.read(str(task), "main", Wanted(**wanted))
    return page and [line.data for line in page.lines]


def test_a_large_array_costs_neither_a_failure_nor_another_team_its_log(tmp_path):
    logs = job_logs(tmp_path, 14_000)
    put(logs, 0, team="b"), put(logs, 1, has_failed=True)
    for task in range(2, 50):
        put(logs if task < 40 else job_logs(tmp_path, 14_000), task)
    assert [task for task in range(50) if texts(logs, task)] == [0, 1, *range(42, 50)]
    assert [each.task for each in logs.worthiest(3)] == ["1", "0", "49"]


def test_a_long_log_keeps_its_end_and_says_so(tmp_path):
    rng, logs = random.Random(1), job_logs(tmp_path, 1 << 30)
    logs.put(
        Origin("1", "main", "j", "", False, 0), parcel(*(rng.randbytes(19_999) for _ in range(60)), b"end")
    )
    assert b"earlier lines were dropped" in texts(logs, 1, limit=1)[0]
    assert texts(logs, 1, limit=1, newest=True) == [b"end"]


def test_they_go_with_their_job(tmp_path):
    logs = job_logs(tmp_path, 3_000)
    put(logs, 1, job="old"), put(logs, 2)
    logs.drop(["old"])
    put(logs, 3)
    assert logs.jobs() == ["j"] and [bool(texts(logs, task)) for task in (1, 2, 3)] == [False, True, True]


def test_a_large_log_is_a_blob_for_as_long_as_it_has_a_row(tmp_path):
    def blobs():
        return len([*tmp_path.glob("store/*/linked/*")])

    logs = job_logs(tmp_path, 25_000)
    for task in (1, 2, 2, 3):
        put(logs, task, job=f"j{task}", size=10_000)
    assert (blobs(), texts(logs, 1), texts(logs, 3)) == (2, None, [random.Random(3).randbytes(10_000)])
    logs.drop(["j2"])
    assert blobs() == 1 and texts(job_logs(tmp_path, 25_000), 3)
    for path in tmp_path.glob("job-logs/*.sqlite*"):
        path.unlink()
    put(job_logs(tmp_path, 25_000), 4)
    assert blobs() == 0


def test_a_container_may_have_the_longest_name(tmp_path):
    logs = job_logs(tmp_path, 2_000)
    logs.put(Origin("0" * 32, "c" * 255, "j", "a", False, 0), parcel(random.Random(0).randbytes(1000)))
    put(logs, 1)
    assert texts(logs, 1)


def test_the_file_is_closed_on_request_and_with_its_owner(tmp_path):
    put(logs := job_logs(tmp_path, 3_000), 1)
    logs.close()
    assert not [*tmp_path.glob("job-logs/*-wal")] and texts(logs, 1)
    database = logs._database
    del logs
    with pytest.raises(sqlite3.ProgrammingError, match="closed"):
        database.execute("SELECT 1")


def test_a_damaged_file_is_begun_again(tmp_path):
    (tmp_path / "job-logs").mkdir()
    (tmp_path / "job-logs/logs.sqlite").write_bytes(b"x" * 5000)
    with pytest.raises(OSError, match="not a database"):
        put(logs := job_logs(tmp_path, 3_000), 1)
    put(logs, 2)
    assert texts(logs, 2)


@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_a_read_that_a_removal_overtakes_gets_the_kept_log(tmp_path, is_forgotten):
    async def source(_task, _container):
        return lambda cursor: (batch for batch in [Batch([Line(0, 1, 7, b"result")], 1)][cursor or 0 :])

    local = local_task("true", task="t")
    local = replace(local, task=replace(local.task, job=JobTask(job="j", step="s", index=0, attempt=1)))
    machine = Machine(tmp_path, local, source)
    machine.states["t", "main"] = STOPPED
    agent = Mock(local=machine.tasks, host_of=str, **{"machine.containers": machine.states})
    context = Mock(
        agent=agent, options=AgentOptions(endpoints=(), folder=tmp_path), **{"folder.path": tmp_path}
    )
    async with machine.life() as keeper:
        logs = Logs(context, keeper)

        async def remove_first(_key):
            keeper._adopted = machine.adopted
            await logs.before_removal(local)
            if is_forgotten:
                machine.tasks.clear()

        keeper._adopted = remove_first
        assert [line.data for line in (await logs._read("t", "main", Wanted())).lines] == [b"result"]
        assert logs._with_job(replace(KEPT, cluster="", group="")).job == ("" if is_forgotten else "j")


async def test_a_moved_log_goes_with_the_job_of_its_own_cluster(tmp_path):
    async def get_many(wanted):
        return Mock(records=[Mock() if key == keys.job_status("alive", "j") else None for key in wanted])

    agent = Mock(cluster="here", **{"presence.has_connected.wait": AsyncMock()})
    context = Mock(
        agent=agent, options=AgentOptions(endpoints=(), folder=tmp_path), **{"folder.path": tmp_path}
    )
    context.journal.get_many = get_many
    logs, sent = Logs(context, Mock()), await packed(b"result")
    logs._of_jobs.put(Origin("t", "main", "j", "", False, 0), sent)
    for cluster in ("alive", "gone"):
        logs._of_jobs.put_moved(replace(KEPT, cluster=cluster, job="j"), "", sent)
    await logs._forget_jobs()
    assert [(kept.cluster, kept.task, kept.job) for kept in logs._of_jobs.worthiest(9)] == [
        ("alive", "t", "j")
    ]
