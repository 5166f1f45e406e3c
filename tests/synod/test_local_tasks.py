"""Which processes a local cluster takes for its tasks."""

import json
import os

from synod.local.processes import ProcessRef
from synod.local.tasks import containers


def test_a_record_in_a_tasks_volume_names_no_container(tmp_path):
    own = ProcessRef.of(os.getpid())
    boot, _, start = own.started.rpartition(":")
    for folder, expected in ((".volumes", []), ("main", [own])):
        attempt = tmp_path / "tasks" / "t" / folder / "restart.1"
        attempt.mkdir(parents=True)
        (attempt / "process.json").write_text(
            json.dumps({"pid": own.pid, "bootId": boot, "startTime": start})
        )
        assert containers([tmp_path]) == expected
