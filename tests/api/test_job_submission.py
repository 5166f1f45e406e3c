"""Submitting a job, and the life of its task definitions: a real journal, on virtual time."""

import json
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace

import pytest
import trio
import yaml

from cluster import keys
from cluster.batch.jobs import JobNotFound, slurm_id
from cluster.containers import sandbox
from cluster.containers.runtimes import needs_container, needs_processes
from cluster.records import DefinitionStatus
from cluster.records.jobs import PLAIN_STEPS_MAX
from journal.client import OfferRejected
from journal.offers import prefix_range
from synod.api.core.calls import Call
from synod.api.ecs import deleted
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.sweep import Sweep
from synod.commands import jobs, submission
from synod.commands.session import Misused, Session
from synod.jobs.file import read_job
from tests.agent.world import world
from tests.api.virtual import Client, api_process
from tests.support.controllers import run_controllers
from tests.synod.cli.test_job_files import EVERYTHING


@dataclass
class Operator(Session):
    app: object
    notes: list = field(default_factory=list)

    @property
    def journal(self):
        return self.app.api.journal

    @property
    def state(self):
        return self.app.api.live.state

    async def feed(self):
        await self.app.api.live.latest()
        return self.app.api.live

    async def context(self):
        return Call(api=self.app.api, operation="", params={}, arns=self.app.api.arns(EcsArns), here="")

    async def send(self, part): ...
    async def warn_no_scheduler(self): ...

    def note(self, line):
        self.notes.append(line)

    invoke = log_reader = agent_access = None

    async def submit(self, tasks, **keys):
        """Return the job's id, and the definition of each step."""
        given = read_job(json.dumps({"tasks": tasks, **keys}, indent=0).encode(), "j.json", "/j.json")
        job_id = (await jobs.submit_job(self, cluster="default", submission=given))["job"]
        return job_id, [step.run.task_definition for step in self.state.job("default", job_id).job.steps]

    async def sweep(self, now):
        for offer in list(deleted.job_definitions((await self.feed()).state, now)):
            await self.journal.offer(offer)
        await self.feed()

    async def forget(self, job_id):
        await self.journal.delete(keys.job("default", job_id))


@asynccontextmanager
async def operator(tmp_path):
    async with world(tmp_path) as here, api_process(here, sweep_interval_s=2.0) as app:
        yield Operator(app)


ONE = {"a": {"command": "one"}}
LATER = deleted.JOB_DEFINITION_KEEP_S + 2


async def sbatch(operator, options, **params):
    """Submit a script; return its job's id, and what it waits for."""
    given = read_job(f"#SBATCH {options}\n".encode(), "j.sh", "/j.sh")
    job_id = (await jobs.submit_job(operator, cluster="default", submission=given, **params))["job"]
    [step] = operator.state.job("default", job_id).job.steps
    return job_id, [(other.job, other.awaits) for other in step.after]


async def test_slurms_dependencies_name_jobs_by_number_id_or_name(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        one, two, three = [(await sbatch(it, f"-J {name}"))[0] for name in "abc"]
        _, awaited = await sbatch(
            it, f"-d afterok:{slurm_id(one)}:b,afternotok:{three},after:a", after=("b",)
        )
        assert awaited == [(two, None), (one, None), (three, "failure"), (one, "start")]
        with pytest.raises(JobNotFound, match="--dependency: cluster default has no job 12"):
            await sbatch(it, "-d afterany:12")
        with pytest.raises(Misused, match="works only with `synod job run`"):
            await submission.prepare(it, "default", read_job(b"#SBATCH -d singleton", "j.sh", "/j.sh"))


async def test_singletons_that_are_submitted_at_once_wait_for_each_other(tmp_path, autojump_clock):
    async def submit():
        submitted.append(await sbatch(it, "-d singleton", owner="ann"))

    async with operator(tmp_path) as it:
        await sbatch(it, "-J j", owner="bob")
        await sbatch(it, "-J j-2", owner="ann")
        submitted = []
        async with trio.open_nursery() as nursery:
            for _ in range(3):
                nursery.start_soon(submit)
    submitted.sort(key=lambda job: len(job[1]))
    for count, (_, awaited) in enumerate(submitted):
        assert set(awaited) == {(earlier, "end") for earlier, _ in submitted[:count]}


async def test_equal_steps_share_a_definition_and_a_small_job_is_one_commit(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        before = await it.journal.revision()
        tasks = {**ONE, "b": {"command": "two"}, "c": {"command": "one", "count": 100_000}}
        assert (await it.submit(tasks))[1] == ["job-j:1", "job-j:2", "job-j:1"]
        assert await it.journal.revision() == before + 1
        assert (await it.submit({"x": {"command": "two"}, "y": {"command": "3"}}))[1] == [
            "job-j:2",
            "job-j:3",
        ]
        await Client(it.app, "ecs")("DeregisterTaskDefinition", taskDefinition="job-j:1")
        assert (await it.submit(ONE))[1] == ["job-j:4"]


async def test_a_definition_with_every_key_is_reused_and_can_be_described(tmp_path, autojump_clock):
    task = yaml.safe_load(EVERYTHING)["tasks"]["a"]
    task["container"] |= {"dnsServers": [], "firelensConfiguration": {"type": "fluentbit", "options": {}}}
    async with operator(tmp_path) as it:
        assert [(await it.submit({"a": task}))[1] for _ in range(2)] == [["job-j:1"]] * 2
        shown = await Client(it.app, "ecs")("DescribeTaskDefinition", taskDefinition="job-j")
        assert shown["taskDefinition"]["memory"] == "1536" and "jobDigest" not in shown["taskDefinition"]


@pytest.mark.slow
async def test_a_large_job_of_steps_that_all_differ(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        tasks = {f"t{n}": {"command": f"echo {n}"} for n in range(PLAIN_STEPS_MAX + 1)}
        _, names = await it.submit(tasks)
        commands = [it.state.definition(name).record.container_definitions[0].command[0] for name in names]
        assert [command.rpartition(" ")[2] for command in commands] == [
            str(n) for n in range(PLAIN_STEPS_MAX + 1)
        ]
        changed = tasks | {f"t{n}": {"command": f"other {n}"} for n in range(100)}
        assert (await it.submit(changed, team="data"))[1][0] == "data-job-j:1"
        assert (await it.submit(changed))[1][100:] == names[100:]


@pytest.mark.parametrize(
    ("task", "error"),
    [
        ({"task_definition": "web"}, "TaskDefinition not found: web"),
        ({"command": "x", "stop_timeout": 1, "container": {"startTimeout": 0}}, "Invalid task definition"),
        ({"command": "x", "sandbox": True, "role": "r"}, "a sandbox cannot have taskRoleArn"),
        ({"command": "x", "constraints": ["distinctInstance"] * 11}, "at most 10 items"),
        (
            {"command": "x", "definition": {"containerDefinitions": [{"name": "b", "image": "b"}]}},
            "some of its containers have an image",
        ),
    ],
)
async def test_a_job_with_one_bad_task_leaves_nothing(tmp_path, autojump_clock, task, error):
    async with operator(tmp_path) as it:
        before = await it.journal.revision()
        with pytest.raises(Misused, match=f"^j.json:6: tasks.b: .*{error}"):
            await it.submit({**ONE, "b": task}, team="data")
        assert await it.journal.revision() == before


async def test_a_job_that_is_too_large_is_refused_before_anything_is_written(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        before, tags = await it.journal.revision(), {str(n): "x" * 250 for n in range(10)}
        with pytest.raises(Misused, match=f"at most {submission.JOB_BYTES_MAX >> 10}"):
            await it.submit({f"t{n}": {"command": str(n), "tags": tags} for n in range(250)})
        assert await it.journal.revision() == before


async def test_a_gang_of_containers_that_cannot_meet_gets_a_warning(tmp_path, autojump_clock):
    gang = {"image": "i", "count": 2, "gang": True}
    async with operator(tmp_path) as it:
        for task in (gang | {"network": "n"}, gang | {"definition": {"networkMode": "host"}}, gang):
            assert not [note for note in it.notes if "cannot reach each other" in note]
            await it.submit({"a": task})
        assert [note for note in it.notes if "cannot reach each other: give it network" in note]


async def test_an_image_decides_the_runtime_and_a_sandbox_is_one(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        _, names = await it.submit({**ONE, "b": {"image": "b"}, "c": {"command": "c", "sandbox": True}})
        a, b, c = (it.state.definition(name).record for name in names)
        assert [each.container_definitions[0].image for each in (a, b)] == ["", "b"]
        assert needs_processes(a) and needs_container(b)
        assert c == sandbox.sandboxed(c) and sandbox.memory_mib(c) == sandbox.MEMORY_MIB_DEFAULT


async def test_an_existing_definition_is_overridden_and_never_collected(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        container = {"name": "app", "image": "i", "memory": 8}
        await Client(it.app, "ecs")("RegisterTaskDefinition", family="web", containerDefinitions=[container])
        job_id, names = await it.submit({"a": {"task_definition": "web", "command": ["x"], "cpu": 5}})
        overrides = it.state.job("default", job_id).job.steps[0].run.overrides
        assert (names, overrides.cpu, overrides.container_overrides[0].name) == (["web:1"], 5, "app")
        await it.forget(job_id)
        assert not list(deleted.job_definitions((await it.feed()).state, 1))


async def test_a_team_that_an_operator_names_gets_a_share_once(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        for _ in range(2):
            job_id, _ = await it.submit(ONE, team="data")
        assert it.state.job("default", job_id).job.team == "data" and "data" in it.state.shares("default")
        assert len([note for note in it.notes if "had no share" in note]) == 1


async def test_a_definition_goes_once_no_job_has_needed_it_for_a_while(tmp_path, autojump_clock, monkeypatch):
    async with operator(tmp_path) as it, trio.open_nursery() as nursery:
        gone, _ = await it.submit(ONE)
        await it.submit({"a": {"command": "two"}})
        await it.forget(gone)
        await it.sweep(1)
        await it.sweep(deleted.JOB_DEFINITION_KEEP_S)
        assert it.state.definition("job-j:1").record.status is DefinitionStatus.ACTIVE
        monkeypatch.setattr(deleted, "JOB_DEFINITION_KEEP_S", 2.0)
        nursery.start_soon(run_controllers, it.journal, [Sweep(it.app.api.settings)])
        await trio.sleep(30)
        left = await it.journal.scan(*prefix_range(b"taskdef/"))
        assert [key for key, _ in left.items] == [b"taskdef/job-j/2"]
        kept = (await it.feed()).state.definition("job-j:2").record
        assert (kept.status, kept.unused_since) == (DefinitionStatus.ACTIVE, None)
        nursery.cancel_scope.cancel()


async def test_a_sweep_from_before_a_submission_cannot_delete_what_that_reuses(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        await it.forget((await it.submit(ONE))[0])
        await it.sweep(1)
        (stale,) = deleted.job_definitions(it.state, LATER)
        assert (await it.submit(ONE))[1] == ["job-j:1"]
        with pytest.raises(OfferRejected):
            await it.journal.offer(stale)


async def test_a_submission_from_before_a_sweep_cannot_reuse_what_that_deletes(tmp_path, autojump_clock):
    async with operator(tmp_path) as it:
        await it.forget((await it.submit(ONE))[0])
        record, offer = (await it.feed()).state.definition("job-j:1").record, it.journal.offer

        async def overtaken(late, **options):
            it.journal.offer = offer
            gone = replace(record, status=DefinitionStatus.DELETE_IN_PROGRESS)
            await it.journal.put(keys.task_definition("job-j:1"), gone.pack())
            return await offer(late, **options)

        it.journal.offer = overtaken
        assert (await it.submit(ONE))[1] == ["job-j:2"]
