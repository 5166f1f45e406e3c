"""``synod job`` on real processes, for an operator and for people with access keys."""

import json
import os
import re
import shlex
import signal
import sqlite3
from collections import Counter
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from journal.errors import Unavailable
from synod.cli import client, in_process
from synod.cli.app import run
from synod.commands import job_logs
from synod.local import LocalCluster
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.dockerd import IMAGE
from tests.harness.sets import in_ci
from tests.support.paced import until
from tests.support.waiting import DEADLINE_S
from tests.synod.cli.conftest import ALONE, synod_process

pytestmark = pytest.mark.slow


PAGE = Path(__file__).parents[3] / "docs/guides/jobs.md"
DENIED = "is not authorized to perform"


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """Ann's team owns the cluster; Bob's and Cy's have a share of it."""
    home = tmp_path_factory.mktemp("jobs")
    cluster = LocalCluster.create(
        home / "cluster", nodes=1, agents=1, schedulers=1, tls="require", node_args=ALONE
    )
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("AWS_", "SYNOD_"))]:
            patch.delenv(name)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        patch.setenv("SYNOD_DIR", str(cluster.folder))
        try:
            cluster.start()
            cluster.wait_ready(DEADLINE_S)
            cluster.start_api(free_ports(1)[0])
            cluster.wait_agents(DEADLINE_S)
            wait_api(cluster, DEADLINE_S)
            for name, team in (("ann", "default"), ("bob", "db"), ("cy", "web")):
                assert run(["user", "create", name, "--team", team]) == 0
            yield cluster
        finally:
            cluster.stop()


@pytest.fixture
def job(site, synod, tmp_path, monkeypatch):
    """Run ``synod job …`` in a directory of the test's own; ``file``: the text of ``NAME.yaml``."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_DIR", str(site.folder))

    def job(line, file=""):
        words = shlex.split(line)
        if file:
            Path(words[1]).write_text(file)
        return synod("job", *words)

    return job


def states(document):
    return {step["step"]: step["state"] for step in document["steps"]}


@pytest.mark.long
def test_the_examples_of_the_manual(job):
    examples = re.findall(r"```(?:yaml|sh)\n([^`]*)```\n\n```console\n([^`]*)```", PAGE.read_text())
    assert len(examples) >= 2
    for file, session in examples:
        for number, (line, printed) in enumerate(re.findall(r"\$ synod job (.*)\n((?:[^$].*\n)*)", session)):
            done = job(line, file if number == 0 else "")
            assert done.code == 0 and done.out == (printed or done.out), done


@pytest.mark.parametrize("key", in_ci(1, ["--profile ann", ""]))
def test_a_failure_stops_what_depends_on_it_and_a_retry_runs_only_that(job, key):
    Path("fetch.sh").write_text("#!/bin/sh\necho fetch >>ran\n")
    Path("fetch.sh").chmod(0o755)
    file = """
        tasks:
          report:  {command: [sh, -c, echo report >>ran], after: crunch}
          fetch:   {command: ./fetch.sh}
          crunch:
            command: echo crunch$SYNOD_TASK_INDEX >>ran; [ $SYNOD_TASK_INDEX != 1 ] || cat fixed
            count: 3
            after: [fetch]
          cleanup: {command: echo cleanup >>ran, after: [report], when: always}
    """
    done = job(f"run etl.yaml --wait {key}", file)
    assert done.code == 1 and "1 failed [1]" in done.out and "| cat: fixed: No such file" in done.out, done
    shown = job(f"show etl --json {key}").json
    wanted = {"fetch": "SUCCEEDED", "crunch": "FAILED", "report": "SKIPPED", "cleanup": "SUCCEEDED"}
    assert list(states(shown).items()) == list(wanted.items())
    assert [(it["index"], it["exit_code"]) for it in shown["failures"]] == [(1, 1)]
    Path("fixed").touch()
    assert job(f"retry etl --wait {key}").code == 0
    ran = Counter(Path("ran").read_text().split())
    assert [ran[name] for name in ("fetch", "crunch0", "crunch1", "report")] == [1, 1, 2, 1]
    again = job(f"retry etl {key}")
    assert again.code == 2 and "nothing to retry" in again.err
    assert "had already ended: SUCCEEDED" in job(f"cancel etl {key}").out
    assert job(f"list --json {key}").json["jobs"][-1]["owner"] == ("ann" if key else shown["owner"])


def test_each_attempts_output_and_exit_code_can_be_read(job):
    task = "{command: 'echo try $SYNOD_ATTEMPT; exit $SYNOD_ATTEMPT', count: 10, attempts: 3, retry_delay: 0}"
    assert job("run flaky.yaml", f"tasks: {{a: {task}}}").code == 0
    every = [(index, number) for index in range(10) for number in (1, 2, 3)]
    lines = [f"a[{index}]#{number} | try {number}" for index, number in every]
    assert sorted(job("logs flaky -f --profile ann").out.splitlines()) == lines
    assert job("wait flaky").code == 1 and job("logs flaky").out.splitlines() == lines
    attempts = job("attempts flaky --json").json["attempts"]
    assert [(it["index"], it["attempt"], it["exit_code"]) for it in attempts] == [(i, n, n) for i, n in every]
    assert job("logs flaky a --index 7 --attempt 2").out == "try 2\n"
    several = job("logs flaky a --index 7 --index 3 --attempt 1 --attempt 2").out
    assert several.splitlines() == [f"a[{index}]#{n} | try {n}" for index in (3, 7) for n in (1, 2)]
    attempts = job("attempts flaky a --index 7 --index 3 --json").json["attempts"]
    assert {attempt["index"] for attempt in attempts} == {3, 7}
    assert job("logs flaky --index 7 --attempt 2 --json").json["line"] == "try 2"
    assert job("logs flaky a --attempt 4").code == 1 and job("logs flaky a --index 10").code == 64
    assert "did you mean a?" in job("logs flaky aa").err


def test_the_columns_of_attempts_fit_later_steps(job, monkeypatch):
    assert job("run wide.yaml --wait", "tasks: {a: {command: ':'}, a-longer-name: {command: ':'}}").code == 0
    for page_rows in (1, 200):
        monkeypatch.setattr("synod.commands.jobs.PAGE_ROWS", page_rows)
        head, _, *rows = job("attempts wide").out.splitlines()
        assert [row.index("SUCCEEDED") for row in rows] == [head.index("state")] * 2


@contextmanager
def started(folder, *agent_args):
    cluster = LocalCluster.create(
        folder, nodes=1, agents=1, schedulers=1, node_args=ALONE, agent_args=agent_args
    )
    try:
        cluster.start()
        cluster.wait_ready(DEADLINE_S)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def forgetful(job, tmp_path, monkeypatch):
    """Send jobs to a cluster whose agent keeps no stopped task."""
    with started(tmp_path / "cluster", "--keep-stopped-hours", "0") as cluster:
        monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
        yield cluster


@pytest.fixture(scope="module")
def mixed(docker, tmp_path_factory):
    with started(tmp_path_factory.mktemp("mixed"), "--pull", "prefer-cached") as cluster:
        cluster.start_agent(2, docker_socket=str(docker.socket))
        cluster.wait_agents(DEADLINE_S)
        yield cluster


@pytest.fixture
def both_runtimes(job, mixed, monkeypatch):
    """Send jobs to a cluster with an agent for processes and one for containers."""
    monkeypatch.setenv("SYNOD_DIR", str(mixed.folder))


def test_a_log_that_has_expired_is_named_and_awslogs_outlasts_the_task(job, forgetful, synod):
    folder = forgetful.agent_folder(1)
    kept = "{logConfiguration: {logDriver: awslogs, options: {awslogs-group: jobs}}}"
    file = f"tasks:\n a: {{command: exit 3}}\n b: {{command: echo kept, container: {kept}}}"
    assert job("run old.yaml --wait", file).code == 1
    until(lambda: not synod("ps", "--all", "--json").json["tasks"] and not any(folder.glob("tasks/*")))
    with closing(sqlite3.connect(folder / "job-logs/logs.sqlite")) as database, database:
        assert database.execute("DELETE FROM logs").rowcount == 1
    done = job("logs old")
    assert (done.code, done.out) == (1, "b[0]#1 | kept\n") and "a[0]#1: its log has expired" in done.err
    shown = job("show old").out
    assert "exit code 3" in shown and "its log has expired" in shown


def test_an_image_waits_for_an_agent_that_runs_containers_and_show_stays_small(job):
    done = job(
        "run huge.yaml",
        "tasks: {a: {image: a, command: touch ran, count: 100000}, b: {command: x, after: a}}",
    )
    assert "huge.yaml:1: tasks.a: it has an image, so it waits for an agent with --runtime docker" in done.err
    shown = job("show huge")
    assert "100000 waiting" in shown.out and "has an image" in shown.out and len(shown.out.splitlines()) < 12
    assert len(job("show huge --json").out) < 3_000
    assert job("run other.yaml --wait", "tasks: {a: {command: 'true'}}").code == 0
    assert job("cancel huge --wait --json").json["state"] == "CANCELLED" and not Path("ran").exists()
    assert job("wait huge").code == 1


def test_a_script_runs_in_a_sandbox(job):
    assert job("run boxed.sh --wait", "#SYNOD sandbox\ntouch /etc/a 2>/dev/null || echo read-only").code == 0
    assert job("logs boxed --attempt 1").out == "read-only\n"


def test_waiting_survives_the_api_and_ctrl_c_leaves_the_job_running(job, site, tmp_path):
    file = tmp_path / "gate.yaml"
    file.write_text("tasks: {a: {command: 'until [ -e open ]; do sleep 0.1; done'}}")
    with ExitStack() as stack:

        def start(*words):
            process = stack.enter_context(synod_process("job", *words))
            stack.callback(process.kill)
            assert process.stderr.readline().startswith("a: ")
            return process

        waiting = start("run", str(file), "--wait", "--profile", "ann")
        for key in ((), ("--profile", "ann")):
            (interrupted := start("wait", "gate", *key)).send_signal(signal.SIGINT)
            assert interrupted.wait(DEADLINE_S) == 130 and "goes on" in interrupted.stderr.read()
        until(lambda: [it["state"] for it in job("show gate --json").json["running"]] == ["RUNNING"])
        site.kill("api")
        Path("open").touch()
        site.start_api()
        assert waiting.wait(DEADLINE_S) == 0 and "reconnecting" in waiting.stderr.read()
    assert job("list").out.count("gate-") == 1


@pytest.mark.parametrize(
    ("key", "restarted"),
    in_ci(
        2,
        [("--profile ann", "api"), ("", "node-1"), ("--profile ann", "agent-1"), ("--profile ann", "node-1")],
    ),
)
def test_logs_and_waits_go_on_through_a_restart_with_each_line_once(job, site, key, restarted):
    gated = "seq 3; until [ -e open ]; do sleep 0.1; done; seq 4 6; touch end"
    tasks = {
        "a": {"command": "echo early"},
        "b": {"after": ["a"], "count": 2, "command": gated},
        "c": {"after": ["b"], "command": "echo late"},
    }
    (file := Path("lines.json").resolve()).write_text(json.dumps({"tasks": tasks}))
    start_again = {"api": site.start_api, "agent-1": lambda: site.start_agent(1), "node-1": site.start}
    with ExitStack() as stack:

        def start(line):
            process = stack.enter_context(synod_process("job", *f"{line} {key}".split()))
            stack.callback(process.kill)
            return process

        waiting = start(f"run {file} --wait")
        assert waiting.stdout.readline().endswith("was submitted\n")
        following = start("logs lines -f")
        lines = [following.stdout.readline() for _ in range(7)]
        site.kill(restarted)
        Path("open").touch()
        until(Path("end").exists)
        start_again[restarted]()
        lines += following.stdout
        assert (following.wait(DEADLINE_S), waiting.wait(DEADLINE_S)) == (0, 0), following.stderr.read()
        assert "was submitted" not in waiting.stdout.read()
    counted = [f"b[{index}]#1 | {number}\n" for index in (0, 1) for number in range(1, 7)]
    assert sorted(lines, key=lambda line: line[:4]) == ["a[0]#1 | early\n", *counted, "c[0]#1 | late\n"]


@pytest.mark.parametrize("options", in_ci(1, ["-f", "-n 2"]))
def test_logs_are_the_same_wherever_they_are_cut_off(job, monkeypatch, options):
    tasks = "tasks: {a: {count: 2, attempts: 2, retry_delay: 0s, command: 'seq 3; [ $SYNOD_ATTEMPT = 2 ]'}}"
    assert job("run cut.yaml --wait", tasks).code == 0
    whole, send, arrived = job(f"logs cut {options}").out, in_process._Local.send, []

    async def failing(session, part):
        if "lines" in part and arrived[-1:] == [session]:  # each call gets one line through
            raise Unavailable("no leader")
        arrived.extend([session] * ("lines" in part))
        await send(session, part)

    monkeypatch.setattr(in_process._Local, "send", failing)
    monkeypatch.setattr(client, "RECONNECT_PAUSE_S", 0)
    monkeypatch.setattr(job_logs, "PART_BYTES", 0)
    monkeypatch.setattr(job_logs, "DONE_BETWEEN_RESUMES", 2)
    done = job(f"logs cut {options}")
    assert (done.code, done.out) == (0, whole) and len(arrived) == whole.count("\n") >= 8


def test_a_read_may_have_parameters_that_fit_no_url(job, synod):
    """So do the places where ``logs`` and ``fetch`` go on in large arrays."""
    done = synod("job", "list", "--team", "x" * 300_000, "--json", "--profile", "ann")
    assert (done.code, done.json["jobs"]) == (0, [])


def test_following_waits_for_the_agent_of_a_task_that_has_ended(job, site):
    assert job("run away.yaml --wait", "tasks: {a: {command: echo back}}").code == 0
    site.kill("agent-1")
    with synod_process("job", "logs", "away", "-f", "--profile", "ann") as following:
        try:
            assert "does not answer" in following.stderr.readline()
        finally:
            site.start_agent(1)
        assert (following.stdout.read(), following.wait(DEADLINE_S)) == ("a[0]#1 | back\n", 0)
    site.wait_agents(DEADLINE_S)


def test_a_member_is_charged_to_the_team_and_sees_only_its_jobs(job, synod):
    for team in ("db", "web"):
        assert job(f"run first.yaml --team {team} --wait", "tasks: {a: {command: echo private}}").code == 0
    mine = job("run mine.yaml --json --profile bob", "tasks: {a: {command: 'true'}}").json
    assert (mine["team"], mine["owner"]) == ("db", "bob")
    assert {it["team"] for it in job("list --json --profile bob").json["jobs"]} == {"db"}
    assert job("logs first --profile bob").out == "a[0]#1 | private\n"
    for command in ("show", "logs", "attempts", "wait", "cancel", "retry"):
        done = job(f"{command} {mine['job']} --profile cy")
        assert done.code == 1 and "has no job" in done.err and not done.out
    assert job("cancel mine --wait --profile bob").code == 0

    assert synod("secret", "put", "web/token", "--value", "1").code == 0
    before = job("list --json").json["jobs"]
    for keys, why in {
        "secrets: {T: web/token}": DENIED,
        "role: web-admin": DENIED,
        "task_definition: web-job-first": DENIED,
        "container: {privileged: true}": "cannot use privileged",
    }.items():
        done = job("run bad.yaml --profile bob", f"tasks:\n  a: {{command: x}}\n  b: {{command: x, {keys}}}")
        assert done.code == 1 and "bad.yaml:3: tasks.b: " in done.err and why in done.err, done
    for team in ("web", "new"):
        said = job(f"run mine.yaml --team {team} --profile bob").err
        assert "not a member" in said and "--cluster-name" not in said
    said = synod("quota", "set", "db", "--weight", "9", "--profile", "bob").err
    assert DENIED in said and "--cluster-name" not in said
    assert job("list --json").json["jobs"] == before


@pytest.mark.parametrize("key", in_ci(1, ["--profile ann", ""]))
def test_a_held_job_is_changed_and_released_and_another_waits_for_it(job, key):
    script = 'echo "$1 $DAY $SYNOD_TASK_INDEX" >>ran'
    first = job(f"run align.sh sample7 -e DAY=monday --count 2 --hold --id {key}", script).out.strip()
    second = job(f"run report.sh --after {first} --id {key}", "sort ran").out.strip()
    assert job(f"show {first} {key}").out.startswith(f"{first}: HELD")
    assert job(f"update {first} --priority 3 --task-timeout 1h --parallel 1 {key}").code == 0
    assert job(f"show {first} --json").json["priority"] == 3 and not Path("ran").exists()
    assert job(f"release {first} {key}").code == job(f"wait {second}").code == 0
    assert job(f"logs {second}").out == "main[0]#1 | sample7 monday 0\nmain[0]#1 | sample7 monday 1\n"
    assert "has already ended" in job(f"hold {first} {key}").err
    assert "has no job nowhere" in job(f"run report.sh --after nowhere {key}").err


def test_several_jobs_are_cancelled_but_none_if_one_is_a_step(job):
    ids = [job("run idle.sh --hold --id", "true").out.strip() for _ in range(2)]
    slip = job(f"cancel {ids[0]} main")
    assert slip.code == 1 and "--step" in slip.err and job(f"show {ids[0]} --json").json["held"]
    assert job(f"cancel {' '.join(ids)} --wait").code == 0
    assert [job(f"show {each} --json").json["state"] for each in ids] == ["CANCELLED"] * 2


def test_one_task_of_an_array_is_cancelled_and_another_retried(job):
    script = "#SBATCH --array=5-7\ncase $SLURM_ARRAY_TASK_ID in 5) cat fixed;; 6) sleep 600;; esac"
    assert job("run sweep.sh", script).code == job("cancel sweep --index 1").code == 0
    assert "main[0]#1 (5) FAILED" in job("wait sweep").out
    Path("fixed").touch()
    [step] = job("retry sweep --step main --index 0 --wait --json").json["steps"]
    assert step["indexes"] == {"succeeded": "0,2", "cancelled": "1"}


def test_a_script_does_not_run_after_the_failure_of_a_job_that_it_names_by_number(job):
    assert job("run first.sh --wait", "#SBATCH -t 1\necho $SLURM_JOB_ID >id; exit 1").code == 1
    for kind, code in (("afterok", 1), ("afternotok", 0)):
        script = f"#SBATCH --dependency={kind}:{Path('id').read_text()}touch {kind}"
        assert job("run next.sh --wait", script).code == code and Path(kind).exists() is not bool(code)


def test_a_log_with_a_gap_is_printed_and_is_no_success(job, synod):
    small = "logConfiguration: {logDriver: json-file, options: {max-size: 1k}}"
    file = f"tasks: {{a: {{command: seq 2000, container: {{{small}}}}}}}"
    assert job("run gap.yaml --wait --profile ann", file).code == 0
    [attempt] = job("attempts gap --json").json["attempts"]
    of_task = ("logs", attempt["task"])
    for words in (("job", "logs", "gap"), of_task, (*of_task, "--since=1h"), (*of_task, "--profile=ann")):
        printed = synod(*words)
        assert printed.code == 1 and printed.out.endswith("2000\n") and "incomplete" in printed.err, printed
        assert synod(*words, "-n", "3").code == 0


def test_waiting_for_cancelled_tasks_of_several_jobs_leaves_the_others(job):
    ids = [job("run idle.sh --count 2 --hold --id", "true").out.strip() for _ in range(2)]
    assert job(f"cancel {' '.join(ids)} --index 1 --wait").code == 0
    for each in ids:
        assert job(f"show {each} --json").json["steps"][0]["indexes"] == {"cancelled": "1", "waiting": "0"}
    assert job(f"rm {ids[0]}").code == 2
    assert job(f"cancel {' '.join(ids)} --wait").code == 0
    assert "nothing was deleted" in job(f"rm {ids[0]} main").err
    assert job(f"rm {' '.join(ids)}").out == "".join(f"job {each} is deleted\n" for each in ids)


def test_a_job_that_is_named_twice_is_deleted_once_and_spares_its_namesake(job):
    older, newer = (job("run twice.sh --id --wait", "true").out.strip() for _ in range(2))
    assert job(f"rm {newer} twice").out == f"job {newer} is deleted\n"
    assert job(f"show {older}").code == 0


def test_a_change_that_would_do_nothing_says_so(job):
    assert (
        job("run idle.yaml", "tasks: {a: {command: 'true'}, b: {command: exec sleep 600, after: a}}").code
        == 0
    )
    until(lambda: states(job("show idle --json").json)["a"] == "SUCCEEDED")
    late = job("cancel idle --step a")
    assert "those tasks had already ended" in late.err and late.out.endswith(" is unchanged\n")
    slip = job("update idle --parallel 2 --timeout 90")
    assert "--task-timeout" in slip.err
    assert job("cancel idle").code == 0 and job("wait idle").code == 1


def test_refusals_and_the_warning_that_no_scheduler_runs(job, site, synod):
    done = job("run a.yaml --json", "tasks:\n  a: {command: x, after: a}")
    assert done.code == 64 and json.loads(done.err)["error"]["message"].startswith("a.yaml:2: ")
    assert "did you mean default?" in job("run a.yaml --cluster-name defualt", "tasks: {a: {command: x}}").err
    site.kill("scheduler-1", signal.SIGTERM)
    try:
        until(lambda: "No scheduler" in synod("status").err)
        until(lambda: "no scheduler" in job("run a.yaml").err.lower())
    finally:
        site.start_schedulers()
    left = [each["job"] for each in job("list --json").json["jobs"] if each["job"].startswith("a-")]
    assert job(f"cancel {' '.join(left)} --wait").code == 0


# These come last: their cluster uses CPU time until the end of the file.


def test_one_job_has_processes_and_containers_and_a_script_runs_in_an_image(job, both_runtimes):
    where = f"test -d {Path.cwd()} && echo machine || echo container"
    tasks = {"a": {"command": where, "count": 3}, "b": {"command": where, "image": IMAGE, "count": 3}}
    assert job("run both.json --wait", json.dumps({"tasks": tasks})).code == 0
    assert job("logs both").out.split()[2::3] == ["machine"] * 3 + ["container"] * 3
    assert job("run in.sh --wait", f"#!/bin/sh -e\r\n#SYNOD image={IMAGE}\r\n{where}\r\nfalse\r\n:").code == 1
    assert job("logs in --attempt 1").out == "container\n"


SAVES = (
    """sh -c 'trap "sleep 2.5; echo saved; exit" TERM; echo ready; sleep 600 & wait' 2>&1; echo unreached"""
)
TEE = "(sleep 0.3; echo last line) & echo first line"
DAEMON = "trap '' TERM; sleep 600 & exit 0"


@pytest.mark.long
def test_programs_under_a_shell_get_to_finish_in_both_runtimes(job, both_runtimes):

    def in_both(name, command, **keys):
        tasks = {"a": {"command": command, **keys}, "b": {"command": command, "image": IMAGE, **keys}}
        assert job(f"run {name}.json", json.dumps({"tasks": tasks})).code == 0

    in_both("saves", SAVES, stop_timeout="100s")  # longer than a command's rest gets when it just exits
    in_both("stubborn", """sh -c 'trap "" TERM; echo ready; sleep 600'; :""", stop_timeout="1s")
    in_both("tee", TEE), in_both("daemon", DAEMON)
    in_both("listed", ["sh", "-c", SAVES], stop_timeout="100s")
    for name in ("saves", "listed", "stubborn"):
        until(lambda name=name: job(f"logs {name}").out.count("ready") == 2)
    assert (
        job("cancel saves listed stubborn --wait").code
        == job("wait tee").code
        == job("wait daemon").code
        == 0
    )
    saved = job("logs saves").out
    assert saved.count("saved") == job("logs tee").out.count("last line") == 2 and "unreached" not in saved
    assert job("logs listed").out.count("saved") == 2
    assert "killed 1 process still running" in job("logs daemon a").out


def test_a_hidden_kill_for_memory_fails_an_attempt_and_the_next_gets_more(job, both_runtimes):
    step = {"command": "dd if=/dev/zero of=/dev/null bs=40M count=1 | cat; sleep 0.5", "attempts": 2}
    step |= {"memory": 32, "max_memory": "1G", "retry_delay": 0}
    tasks = {"a": step, "b": step | {"image": IMAGE}}
    assert job("run pipe.json --wait", json.dumps({"tasks": tasks})).code == 0
    attempts = job("attempts pipe --json").json["attempts"]
    ends = [(each["state"], each["exit_code"], each["reason"][:16]) for each in attempts]
    assert ends == [("FAILED", 0, "OutOfMemoryError"), ("SUCCEEDED", 0, "")] * 2
    too_low = job("run low.sh", "#SYNOD memory=1G max_memory=1G attempts=2")
    assert too_low.code == 64 and "expected more than its memory" in too_low.err
