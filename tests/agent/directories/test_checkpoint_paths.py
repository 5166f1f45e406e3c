"""The link that gives a process's checkpoint one path in all attempts."""

import json
import os
from unittest.mock import Mock

import pytest

from agent.process import checkpoints
from agent.supervision.state import boot_id, start_time
from cluster.records.tasks import JobTask

TASK = JobTask(job="train-0000ff", step="main", index=0, attempt=1)


@pytest.fixture
def links(tmp_path, monkeypatch):
    monkeypatch.setattr("agent.host.temporary.links", lambda: tmp_path / "links")
    return tmp_path / "links"


def test_the_next_attempt_takes_the_path_unless_the_last_one_still_runs(tmp_path, links):
    first, second = tmp_path / "first/.job", tmp_path / "second/.job"
    path = checkpoints.link(TASK, first)
    (record := tmp_path / "first/main/process.json").parent.mkdir(parents=True)
    record.write_text(
        json.dumps({"bootId": boot_id(), "pid": os.getpid(), "startTime": start_time(os.getpid())})
    )
    assert checkpoints.link(TASK, second) == second / "checkpoint"
    record.unlink()
    assert checkpoints.link(TASK, second) == path
    checkpoints.unlink(Mock(task=Mock(job=TASK)), first)
    assert path.resolve() == second / "checkpoint"
    checkpoints.unlink(Mock(task=Mock(job=TASK)), second)
    assert not [*links.iterdir()]


def test_a_directory_of_links_that_others_can_change_is_not_used(tmp_path, links):
    links.mkdir()
    links.chmod(0o777)
    assert checkpoints.link(TASK, tmp_path) == tmp_path / "checkpoint"
