"""Job files and scripts: what they mean, and how they are refused."""

import json
import os
import random
import re
import subprocess
from unittest.mock import Mock

import pytest
import yaml

from agent.disk.leavings import places_of
from cluster.batch.submission import Submission
from cluster.records import Sandbox
from cluster.records.jobs import STEPS_MAX, Dependency, Outcome, RetryRule, When
from synod.files.json_text import InputInvalid
from synod.jobs.file import read_job
from synod.jobs.script import SCRIPT_BYTES_MAX
from tests.harness.sets import in_ci

NIGHTLY = """\
name: nightly
team: data
priority: 5
tasks:
  fetch:   {command: ./fetch.sh, attempts: 3, timeout: 10m}
  crunch:  {image: crunch:1, count: 200, cpu: 512, memory: 256, after: [fetch]}
  report:  {command: [python3, report.py], after: [crunch]}
  cleanup: {command: rm -rf /scratch/run, after: [report], when: always}
"""
EVERYTHING = """\
keep: 1d12h
x-small: &small {cpu: 0.25 vCPU, memory: 1.5G}
tasks:
  a:
    <<: *small
    image: a:1
    entry_point: [tini, --]
    command: [train, 5]
    count: 4
    gang: true
    gpus: 2
    environment: {MODE: fast}
    secrets: [TOKEN=data/token]
    volumes: {data: {file_system: fs-1, path: /data, read_only: yes}, cache: {pinned: true}}
    constraints: [attribute:rack == a, distinctInstance]
    strategy: binpack:cpu
    tags: {cost: research}
    user: app
    role: trainer
    stopTimeout: 2m
    working_directory: /app
    container: {privileged: true, environment: [{name: B, value: 2}]}
    definition: {networkMode: host, containerDefinitions: [{name: side, image: b, essential: false}]}
  b: {task_definition: web:3, command: date, count: 4, after_each: a, parallel: 2, preemptible: no}
  c: {command: x, attempts: 3, retry_on: [75, timeout], retry_delay: 500ms, priority: 7, grace: 10m}
  d: {command: x, sandbox: {output: 64K}, timeout: 1.5, after: c, when: Failure}
"""
SCRIPT = """\
#!/usr/bin/env bash
# synod job run this
#SYNOD count=8 cpu=512   # a comment
#SYNOD gang name=train environment.A='b # c' constraints='attribute:rack == a'

echo "$A" "${BASH_VERSION:+bash}" "$(basename "$0")" "$(pwd)"
"""


def read(text, name="job.yaml", directory="/home"):
    return read_job(text.encode() if isinstance(text, str) else text, name, f"{directory}/{name}")


def meaning(submission):
    return submission.job(), [(it.definition, it.run, it.sandbox) for it in submission.steps]


def run(step, cwd, **options):
    container = step.definition["containerDefinitions"][0]
    variables = {it["name"]: it["value"] for it in container.get("environment", ())}
    argv = container.get("entryPoint", []) + container["command"]
    environment = {"PATH": "/usr/bin:/bin", **variables}
    return subprocess.run(
        argv, cwd=cwd, env=environment, capture_output=True, text=True, check=False, **options
    )


def test_the_example():
    submission = read(NIGHTLY)
    job = submission.job()
    assert (job.name, job.team, job.priority) == ("nightly", "data", 5)
    fetch, crunch, _report, cleanup = job.steps
    assert (fetch.attempts, fetch.timeout_s, crunch.count, cleanup.when) == (3, 600, 200, When.ALWAYS)
    assert crunch.after == (Dependency(step="fetch"),) and all(step.directories for step in job.steps)
    containers = [{"name": "main", "image": "crunch:1"}]
    assert submission.steps[1].definition == {
        "cpu": "512",
        "memory": "256",
        "containerDefinitions": containers,
    }
    assert submission.steps[1].place == "job.yaml:6: tasks.crunch"


def test_every_key_takes_effect():
    submission = read(EVERYTHING)
    a, b, c, d = submission.steps
    assert (submission.name, submission.keep_s) == ("job", 36 * 3600)
    assert (a.step.grace_s, c.step.grace_s) == (None, 600)
    main, side = a.definition["containerDefinitions"]
    assert main == {
        "name": "main",
        "image": "a:1",
        "entryPoint": ["tini", "--"],
        "command": ["train", "5"],
        "user": "app",
        "stopTimeout": 120,
        "workingDirectory": "/app",
        "privileged": True,
        "environment": [{"name": "MODE", "value": "fast"}, {"name": "B", "value": "2"}],
        "secrets": [{"name": "TOKEN", "valueFrom": "data/token"}],
        "resourceRequirements": [{"type": "GPU", "value": "2"}],
        "mountPoints": [
            {"sourceVolume": "data", "containerPath": "/data", "readOnly": True},
            {"sourceVolume": "cache", "containerPath": "/mnt/cache"},
        ],
    }
    assert side == {"name": "side", "image": "b", "essential": False}
    of_task = [a.definition[key] for key in ("cpu", "memory", "taskRoleArn", "networkMode")]
    assert of_task == ["256", "1536", "trainer", "host"]
    assert a.definition["volumes"][0] == {"name": "data", "efsVolumeConfiguration": {"fileSystemId": "fs-1"}}
    assert [it["type"] for it in a.run["placementConstraints"]] == ["memberOf", "distinctInstance"]
    assert a.run["placementStrategy"] == [{"type": "binpack", "field": "cpu"}]
    assert a.run["tags"] == [{"key": "cost", "value": "research"}] and a.step.gang
    overrides = {"containerOverrides": [{"name": "main", "command": ["/bin/sh", "-c", "date"]}]}
    assert (b.run, b.definition) == ({"taskDefinition": "web:3", "overrides": overrides}, {})
    assert (b.step.after, b.step.parallel, b.step.preemptible) == (
        (Dependency(step="a", each=True),),
        2,
        False,
    )
    assert c.step.retry_rules == (
        RetryRule(retry=True, outcome=Outcome.FAILED, exit_code="75"),
        RetryRule(retry=True, outcome=Outcome.TIMED_OUT),
        RetryRule(retry=False),
    )
    assert (c.step.retry_delay_s, c.step.run.priority) == (0.5, 7)
    assert (d.sandbox, d.step.when) == (Sandbox(output=65_536, timeout=7), When.FAILURE)
    assert Submission.from_map(json.loads(json.dumps(submission.to_params()))) == submission


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
        lambda text: text.replace("tasks", "Tasks").replace("attempts", "ATTEMPTS").replace("10m", "10 Min"),
        lambda text: json.dumps(yaml.safe_load(text), indent="\t"),
    ],
)
def test_a_file_reads_the_same_however_it_was_saved(saved):
    assert meaning(read(saved(NIGHTLY))) == meaning(read(NIGHTLY))


@pytest.mark.parametrize(
    ("old", "new", "error"),
    [
        ("[fetch]", "[fecth]", "6: tasks.crunch.after[0]: there is no task 'fecth': did you mean fetch?"),
        ("attempts", "grace_period", "5: tasks.fetch.grace_period: unknown field; did you mean grace?"),
        ("attempts", "atempts", "5: tasks.fetch.atempts: unknown field; did you mean attempts?"),
        (
            "after: [crunch]",
            "depends_on: [crunch]",
            "7: tasks.report.depends_on: unknown field; did you mean after",
        ),
        ("attempts: 3", "network: n", "5: tasks.fetch.network: only a container joins a network"),
        ("count: 200", "network: host", "6: tasks.crunch.network: host is a network mode"),
        ("count: 200", "network: a=b", "6: tasks.crunch.network: expected letters"),
        ("team", "taem", "2: taem: unknown field; did you mean team?"),
        (
            "3,",
            "3, after: report,",
            "5: tasks.fetch.after: the tasks form a cycle: fetch after report after crunch",
        ),
        ("[crunch]", "[report]", "7: tasks.report.after[0]: the tasks form a cycle: report after report"),
        ("cleanup:", "fetch:", "8: tasks.fetch: it appears twice"),
        ("cpu: 512", "cpu: 512, CPU: 1", "6: tasks.crunch.CPU: cpu appears twice"),
        ("10m", "10 parsecs", "5: tasks.fetch.timeout: expected a duration such as"),
        ("10m", "0", "5: tasks.fetch.timeout: expected a duration above 0"),
        ("priority: 5", "keep: 6M", "3: keep: '6M' could mean minutes or months"),
        ("256", "1,5G", "6: tasks.crunch.5G: unknown field"),
        ("256", "lots", "6: tasks.crunch.memory: expected MiB, or a size"),
        ("512", "0.5", "6: tasks.crunch.cpu: expected CPU units"),
        ("200", "100001", "6: tasks.crunch.count: expected 1 to 100000, got 100001"),
        ("200", "200, gang: true", "6: tasks.crunch.gang: a gang has at most 64 tasks"),
        ("after: [fetch]", "after_each: fetch", "6: tasks.crunch.after_each: fetch has count 1, but crunch"),
        ("always", "alway", "8: tasks.cleanup.when: expected one of success, failure, always"),
        ("after: [report], ", "", "8: tasks.cleanup.when: it needs after"),
        ("attempts: 3", "retry_on: 3", "5: tasks.fetch.retry_on: it has no effect unless attempts"),
        ("command: ./fetch.sh, ", "", "5: tasks.fetch: expected a command, an image or a task_definition"),
        ("./fetch.sh", '"a\\0"', "5: tasks.fetch.command: it has a NUL"),
        ("200", "2, task_definition: web", "6: tasks.crunch.image: only command, environment"),
        ("200", "2, definition: {cpu: 1}", "6: tasks.crunch.definition.cpu: it is already set"),
        (
            "200",
            "2, container: {privilegd: 1}",
            "6: tasks.crunch.container.privilegd: unknown field; did you",
        ),
        ("200", "2, constraints: rack is a", "6: tasks.crunch.constraints: "),
        ("200", "2, environment: [HOME]", "6: tasks.crunch.environment.HOME: it has no value"),
        ("nightly", "night ly", "1: name: expected 1 to 128 letters"),
        ("[crunch]}", "[crunch}", "7:"),
    ],
)
def test_a_fault_is_named_with_its_line(old, new, error):
    with pytest.raises(InputInvalid, match=f"^job.yaml:{re.escape(error)}"):
        read(NIGHTLY.replace(old, new, 1))


def test_json_has_lines_too():
    text = '{"tasks": {\n"a": {"command": "x",\n"%s": 0}}}'
    for key, error in (("count", "expected 1 to"), ("command", "it appears twice")):
        with pytest.raises(InputInvalid, match=f"^job.json:3: tasks.a.{key}: {error}"):
            read(text % key, "job.json")


@pytest.mark.parametrize("steps_max", in_ci(1, [150, STEPS_MAX]))
def test_the_limits_of_a_graph(monkeypatch, steps_max):
    def tasks(count, after):
        return json.dumps(
            {
                "tasks": {
                    f"t{n}": {"command": "x", "after": [f"t{m}" for m in range(n)[-after:]]}
                    for n in range(count)
                }
            }
        )

    monkeypatch.setattr("synod.jobs.file.STEPS_MAX", steps_max)
    assert len(read(tasks(steps_max, 1)).steps) == steps_max
    with pytest.raises(InputInvalid, match=f"expected 1 to {steps_max} tasks"):
        read(tasks(steps_max + 1, 1))
    monkeypatch.setattr("synod.jobs.file.DEPENDENCIES_MAX", 1_000)
    with pytest.raises(InputInvalid, match="at most 1000 dependencies"):
        read(tasks(50, 50))


@pytest.mark.parametrize("command", ["pwd; echo $0 >/dev/null", ["pwd"], "#!/bin/bash -e\n[[ a ]]\npwd"])
def test_a_process_starts_in_the_files_directory_or_says_that_it_does_not(command, tmp_path):
    (odd := tmp_path / "it's $(a) \\c %s").mkdir()
    text = json.dumps(
        {"tasks": {"a": {"command": command}, "b": {"command": command, "working_directory": "."}}}
    )
    for step in read(text, directory=odd).steps:
        done = run(step, tmp_path)
        assert (done.stdout, done.stderr) == (f"{odd}\n", "")
    usual, explicit = (run(step, tmp_path) for step in read(text, directory=odd / "gone").steps)
    assert usual.stdout == f"{tmp_path}\n" and f"this machine has no {odd}/gone" in usual.stderr
    assert explicit.returncode and not explicit.stdout
    assert explicit.stderr == f"synod: this machine has no {odd}/gone\n"


@pytest.mark.parametrize(("more", "timeout_s", "limit_s"), [(", timeout: 2", 2, 7), ("", 60, 65)])
def test_the_scheduler_times_a_sandbox_out_before_its_own_limit_does(more, timeout_s, limit_s):
    (only,) = read(f"tasks: {{a: {{command: x, sandbox: true{more}}}}}").steps
    assert (only.step.timeout_s, only.sandbox.timeout) == (timeout_s, limit_s)


@pytest.mark.parametrize("below", ["", "etl"])
def test_a_directory_that_is_closed_to_the_task_is_not_called_missing(below, tmp_path):
    (directory := tmp_path / "home" / below).mkdir(parents=True)
    text = "tasks: {a: {command: pwd}, b: {command: pwd, working_directory: .}}"
    steps, user = read(text, directory=directory).steps, None if os.geteuid() else 65_534
    (tmp_path / "home").chmod(0)
    usual, explicit = (run(step, "/", user=user) for step in steps)
    (tmp_path / "home").chmod(0o700)
    said = f"synod: the user of this task may not enter {directory}"
    assert (usual.stdout, usual.stderr) == ("/\n", f"{said}: running in an empty directory\n")
    assert (explicit.returncode, explicit.stdout, explicit.stderr) == (1, "", f"{said}\n")


@pytest.mark.parametrize("saved", [SCRIPT.encode(), SCRIPT.replace("\n", "\r\n").encode("utf-8-sig")])
def test_a_script_travels_with_its_job_and_runs_in_its_interpreter(saved, tmp_path):
    (home := tmp_path / "home").mkdir()
    submission = read(saved, "my script", home)
    (only,) = submission.steps
    assert (submission.name, only.step.count, only.step.gang, only.definition["cpu"]) == (
        "train",
        8,
        True,
        "512",
    )
    assert only.run["placementConstraints"] == [{"type": "memberOf", "expression": "attribute:rack == a"}]
    assert run(only, tmp_path).stdout == f"b # c bash my script {home}\n"
    assert not list(home.iterdir()) and (tmp_path / "my script").read_bytes().endswith(SCRIPT.encode())


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("#!/bin/sh\n#SYNOD cuont=8\n", ":2: cuont: unknown field; did you mean count?"),
        ("#SYNOD count=8\n# Synod count=9\n", ":2: count: it appears twice"),
        ("#SYNOD count 8\n", ":1: expected key=value, got 'count'"),
        ("#SYNOD name='a\n", ":1: no closing quotation"),
        ("\n#SYNOD volumes.a.pth=/a\n", ":2: volumes.a.pth: unknown field; did you mean path?"),
        ("#SYNOD command=ls\n", ":1: command: the script is the command"),
        ("#!/bin/sh\nset -e\n#SYNOD count=8\n", ":3: #SYNOD lines must come before the first command"),
        ("#!/bin/sh\n" + "#" * SCRIPT_BYTES_MAX, ": a script has at most 64 KiB"),
    ],
)
def test_a_fault_of_a_script(text, error):
    with pytest.raises(InputInvalid, match=f"^a.sh{re.escape(error)}"):
        read(text, "a.sh")


PIECES = (
    *(
        "[]",
        "{}",
        "[[a]]",
        "{a: b}",
        "[{}]",
        "~",
        "''",
        "-1",
        "0",
        "1e999",
        "9" * 40,
        "true",
        "a",
        "*small",
        ".",
    ),
    *(
        '"\\ud800"',
        '"\\0"',
        "é\x1b",
        ":",
        ",",
        "\n",
        "'",
        "=",
        "#",
        "<<",
        "? ",
        "x.y.z",
        "after",
        "count",
        "\t",
    ),
)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("text", "name"), in_ci(2, [(EVERYTHING, "a.yaml"), (SCRIPT, "a.sh"), (NIGHTLY, "a.yaml")])
)
def test_a_mutated_file_is_a_valid_job_or_is_refused_by_name(text, name):
    rng, words, accepted = random.Random(1), re.findall(r"\[[^][]*]|{[^{}]*}|\w+|.", text, re.DOTALL), 0
    for _ in range(1_000):
        mutated = list(re.findall(r"\w+|.", text, re.DOTALL) if rng.random() < 0.5 else words)
        for _ in range(rng.randint(1, 2)):
            mutated[rng.randrange(len(mutated))] = rng.choice(PIECES if rng.random() < 0.7 else words)
        try:
            submission = read("".join(mutated), name)
        except InputInvalid as error:
            assert str(error).startswith(f"{name}:") and str(error).isprintable(), "".join(mutated)
        else:
            accepted += 1
            assert Submission.unpack(submission.pack()) == submission
    assert accepted


@pytest.mark.parametrize("directory", ["/home/etl", "/home/my etl"])
@pytest.mark.parametrize(("text", "name"), [("tasks: {a: {command: x}}", "a.yaml"), ("#!/bin/sh\nx", "a.sh")])
def test_the_agent_can_tell_where_a_task_may_fill_the_disk(text, name, directory):
    [main] = read(text, name, directory).steps[0].definition["containerDefinitions"]
    local = Mock(
        is_process=True, containers=[Mock(argv=main["entryPoint"] + main["command"], working_directory="")]
    )
    assert directory in places_of(local)
