"""Which of a task's written files are left out because they are in its output."""

from dataclasses import replace

import pytest

from agent.directories.written import written_trees
from cluster.records.tasks import JobTask
from tests.support.agent.processes import local_task


@pytest.mark.parametrize(
    ("written", "output", "kept"),
    [
        ("a/s", "s", ""),
        ("a/s b/s", "a/s", "b/s"),
        ("a/s b/s", "results/b/s", "a/s"),
        ("a/s b/s", "s", "a/s b/s"),
        ("a/s b/s", "a/s b/s", ""),
        ("a/s b/s", "1/s 2/s", ""),
        ("a/s b/s c/s", "a/s c/s", "b/s"),
    ],
)
def test_one_output_file_stands_for_at_most_one_written_file(tmp_path, written, output, kept):
    work, home = tmp_path / "main/work", tmp_path / ".job"
    for top, paths in ((work, written), (home / "output", output)):
        for path in paths.split():
            (top / path).parent.mkdir(parents=True, exist_ok=True)
            (top / path).write_text("ok")
    local, job = local_task("true"), JobTask(job="j", step="s", index=0, attempt=1, script="")
    trees = written_trees(replace(local, task=replace(local.task, job=job)), home, lambda: None)
    assert sorted(path for tree in trees for path in tree.only if (work / path).is_file()) == kept.split()
