"""Who may read a sandbox at the master. These agents have no port, so whoever may gets 502."""

import json
from dataclasses import replace
from urllib.parse import quote

from botocore.awsrequest import AWSRequest

from cluster import offers
from cluster.records import Task
from cluster.records.definitions import MesosSandbox
from cluster.records.tasks import FrameworkTask
from cluster.storage.mesos_paths import Run, parse
from synod.api.core.ports import Dialect, port
from synod.api.mesos import files
from tests.agent.world import CLUSTER
from tests.support.api.callers import signed_by
from tests.support.api.tenants import allowing, shared_cluster


async def test_a_sandbox_is_for_those_who_may_read_its_tasks_logs(tmp_path, autojump_clock):
    others = {"describer": [allowing("ecs:*")], "stranger": [allowing("sqs:*")]}
    async with shared_cluster(tmp_path, others=others) as it:
        plain = it.state.definition("data-f").record
        plain = replace(plain, container_definitions=(replace(plain.container_definitions[0], image=""),))
        await it.here.journal.offer(
            offers.register_task_definition(replace(plain, revision=2, mesos_sandbox=MesosSandbox()))
        )
        await it.app.api.live.latest()
        await it.run("data", "data-f:1")
        view = await it.run("data", "data-f:2")
        path = Run.of(CLUSTER, view.instance, view.id, view.task).path
        respond = port(it.app, Dialect(name="mesos", calls=files.calls(CLUSTER)))

        async def get(caller, operation):
            url = f"http://api.example/files/{operation}?path={quote(path, safe='')}"
            return await respond(signed_by(caller, "synod", AWSRequest("GET", url)))

        for caller, status in {"admin": 502, "data": 502, "zebra": 404, "describer": 404}.items():
            assert list(json.loads((await get(caller, "debug")).body)) == [path] * (status == 502), caller
            for operation in ("browse", "read", "download"):
                assert (await get(caller, operation)).status == status, caller
        for operation in ("debug", "read"):
            assert b"not authorized" in (await get("stranger", operation)).body


def test_a_task_inside_an_executor_has_its_sandbox_and_latest_is_the_newest_run():
    def run(name, **link):
        task = Task(task_definition="f:1", cpu=1, memory=1, framework=FrameworkTask(id="fw", **link))
        return Run.of(CLUSTER, "i", name, task)

    old, new = run("a", executor_id="e"), run("b", executor_id="e")
    assert run("c", task_id="t", executor_id="e", executor="b") == new
    assert run("d", task_id="t").path == "/var/lib/mesos/slaves/i/frameworks/fw/executors/t/runs/d"
    latest, names = parse("/frameworks/fw/executors/e/runs/latest//a/./b")
    assert (latest.among([(2, new), (1, old)]), names) == (new, ["a", "b"])
    assert parse(old.path)[0].among([(2, new), (1, old)]) == old
