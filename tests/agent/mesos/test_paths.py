"""Any path that is given to ``/files``, against a naive reading of it and against a real sandbox."""

import random
from collections import Counter
from urllib.parse import quote

import pytest

from agent.decide.model import LocalTask
from agent.mesos.sandbox import sandbox_of
from agent.serve.files import Files
from cluster.records import ContainerDefinition, Task, TaskDefinition
from cluster.records.definitions import MesosSandbox
from cluster.records.tasks import FrameworkTask
from cluster.storage.mesos_paths import PATH_CHARACTERS_MAX, Run, parse
from journal.http import Request
from tests.harness.sets import long

RUN = Run("agent", "fw", "e", "task")
WORDS = (
    *("slaves", "frameworks", "executors", "runs", "latest", "agent", "fw", "e", "task", "inside", "outside"),
    *("", ".", "..", "...", ".. ", "%2e%2e", "\\", "\0", "\n", "a\n", "ü", "\ufeff", "x" * 300, "/" * 4096),
)


def paths(count):
    rng = random.Random(30)
    for _ in range(count):
        names = f"{RUN.path}/inside".split("/")
        del names[1 : rng.choice((1, 4, 6))]
        for _ in range(rng.randrange(4)):
            at = rng.choice((rng.randrange(len(names) + 1), len(names) - 1, len(names)))
            names[at : at + rng.randrange(2)] = rng.choices(WORDS, k=rng.randrange(3))
        yield "/".join(names)


def naive(path):
    """Return what ``parse`` should, from the names between the slashes."""
    first, *names = path.split("/")
    if first or "\0" in path or len(path) > PATH_CHARACTERS_MAX:
        return None
    labels = ["slaves", "frameworks", "executors", "runs"]
    for given in [["slaves", None, *names], *(names[at:] for at in range(len(names)))]:
        ids, below = given[1:8:2], [name for name in given[8:] if name not in ("", ".")]
        if given[0:8:2] == labels and len(ids) == 4 and "" not in ids:
            return None if ".." in below else (Run(ids[0] or "", *ids[1:]), below)
    return None


@pytest.mark.parametrize("count", [2_000, long(20_000)])
def test_any_path_is_read_as_its_names_say_and_the_agent_reads_the_masters_alike(count):
    read = 0
    for path in paths(count):
        found = parse(path)
        assert found == naive(path), path
        if found:
            read, run = read + 1, Run(found[0].agent or "agent", "fw", "e", found[0].container)
            assert parse("/".join((run.path, *found[1]))) == (run, found[1]), path
    assert 0.1 < read / count < 0.9


@pytest.mark.parametrize("count", [1_000, long(5_000)])
def test_ids_and_files_may_be_named_like_the_parts_of_a_path(count):
    rng = random.Random(30)
    for _ in range(count):
        run, below = Run(*rng.choices(WORDS[:5], k=4)), rng.choices(WORDS[:5], k=rng.randrange(12))
        assert parse("/".join((run.path, *below))) == (run, below)
        short = f"/frameworks/{run.framework}/executors/{run.executor}/runs/{run.container}"
        nested = RUN.path.split("/")[1:]
        assert parse("/".join((short, *nested))) == (
            Run("", run.framework, run.executor, run.container),
            nested,
        )


@pytest.mark.parametrize("count", [600, long(3_000)])
async def test_no_path_fails_or_leads_out_of_its_sandbox(count, tmp_path):
    sandbox = sandbox_of(tmp_path / "tasks" / "task")
    sandbox.mkdir(parents=True)
    (sandbox / "inside").write_text("public")
    for folder in sandbox.parents[: len(sandbox.relative_to(tmp_path).parts)]:
        for name in ("inside", "outside"):
            (folder / name).write_text("secret")
    main = ContainerDefinition(name="main")
    local = LocalTask(
        id="task",
        task=Task(task_definition="d:1", cpu=1, memory=1, framework=FrameworkTask(id="fw", task_id="e")),
        revision=1,
        definition=TaskDefinition(
            family="d", revision=1, container_definitions=(main,), mesos_sandbox=MesosSandbox()
        ),
    )
    files = Files(refresh=None, folder=tmp_path, cluster="c", instance="agent", tasks=lambda: {"task": local})
    statuses = Counter()
    for number, path in enumerate(paths(count)):
        operation = ("browse", "read", "download")[number % 3]
        query = f"path={quote(path)}{'%ff' * (number % 50 == 0)}&offset=0"
        reply = await files.respond(Request(path=f"/files/{operation}", query_string=query))
        assert b"secret" not in reply.body and (reply.status != 200 or b"/outside" not in reply.body), path
        statuses[reply.status] += 1
    assert statuses.keys() == {200, 400, 404} and statuses[200] > count / 10
