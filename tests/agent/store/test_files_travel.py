"""The files beside a job's file, and running checkpoints, on real agents in a secure cluster."""

import os
import re
import shutil
import time
from dataclasses import replace

import pytest

from agent.decide.disk import claim_bytes
from cluster.kinds import Kind
from cluster.records import TaskOverride
from cluster.records.bundles import Bundle
from cluster.records.tasks import JobTask
from journal.offers import prefix_range
from synod.cli.app import run
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.agent.directories.driven import CLUSTER, CONFINED, DOCKER, PLAIN, connected, machines
from tests.dockerd import IMAGE
from tests.harness.sets import long
from tests.support.agent.processes import local_task
from tests.support.paced import until
from tests.support.waiting import DEADLINE_S
from tests.synod.cli.conftest import synod

pytestmark = pytest.mark.system

__all__ = ["synod"]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, docker):
    home, quick = tmp_path_factory.mktemp("home"), ("--job-data-wait", "0")
    options = {PLAIN: quick, CONFINED: ("--confine", *quick), DOCKER: quick}
    with (
        pytest.MonkeyPatch.context() as patch,
        machines(options, {DOCKER: docker.socket}, tls="require", schedulers=1) as cluster,
    ):
        for name in [name for name in os.environ if name.startswith(("AWS_", "SYNOD_", "REQUESTS_CA"))]:
            patch.delenv(name)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        patch.setenv("SYNOD_DIR", str(cluster.folder))
        cluster.start_api(free_ports(1)[0])
        wait_api(cluster, DEADLINE_S)
        for name, team in (("ann", "lab"), ("bob", "web")):
            assert run(["user", "create", name, "--team", team]) == 0
            assert run(["quota", "set", team]) == 0
        yield cluster


@pytest.fixture
def project(cluster, monkeypatch, tmp_path):
    """A laptop's directory, which no other test's has the same files as."""
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
    monkeypatch.chdir(tmp_path)
    (directory := tmp_path / "project").mkdir()
    (directory / "data").mkdir()
    (directory / "data/in.txt").write_text(f"from {tmp_path.name}\n")
    (directory / "fetch.sh").write_text("#!/bin/sh\ncat data/in.txt\n")
    (directory / "fetch.sh").chmod(0o755)
    return directory


def job_file(project, step, top="", name="job"):
    (path := project / f"{name}.yaml").write_text(f"{top}\ntasks:\n  main: {{{step}}}\n")
    return str(path)


def on(agent):
    return f"constraints: ['attribute:machine == {agent}']"


def run_without(project, synod, file, *key):
    """Submit a job, and let it run once its directory is gone. Return what was said, and the log."""
    sent = synod("job", "run", file, "--hold", "--id", *key)
    assert sent.code == 0, sent
    shutil.rmtree(project)
    job = sent.out.strip()
    assert synod("job", "release", job, *key).code == 0
    synod("job", "wait", job, *key)
    return sent.err, synod("job", "logs", job, *key).out.replace("main[0]#1 | ", "")


def bundles(cluster, kind=Kind.BUNDLE):
    with connected(cluster) as journal:
        return [Bundle.unpack(it.value) for _, it in journal.scan(*prefix_range(kind.key(CLUSTER))).items]


def blobs(cluster, content):
    paths = cluster.folder.glob("**/store/*/blobs/*")
    return [path for path in paths if path.read_bytes() == content]


@pytest.mark.parametrize(
    ("agent", "key"),
    [long(PLAIN, ()), (CONFINED, ()), (PLAIN, ("--profile", "ann"))],
    ids=["plain", "confined", "key"],
)
def test_they_reach_a_machine_without_the_directory(project, synod, agent, key):
    (project / ".env").write_text("secret")
    (project / ".gitignore").write_text("*.log\n")
    (project / "big.log").touch()
    file = job_file(project, f"command: './fetch.sh; touch data/new; ls -A . data | xargs', {on(agent)}")
    said, log = run_without(project, synod, file, *key)
    assert log.splitlines() == [f"from {project.parent.name}", ".: data fetch.sh job.yaml data: in.txt new"]
    assert "sending 3 files" in said


def test_where_the_real_directory_is_a_task_starts_in_it(project, synod):
    file = job_file(project, f"command: 'touch made', {on(PLAIN)}")
    assert synod("job", "run", file, "--wait").code == 0
    assert (project / "made").exists() and synod("job", "logs", "job").out == ""


def test_another_checkout_at_the_same_path_is_used_as_before_and_named(project, synod):
    assert synod("job", "run", job_file(project, f"command: 'true', {on(PLAIN)}"), "--hold").code == 0
    shutil.copytree(project.rename(project.with_name("moved")), project)
    assert synod("job", "release", "job").code == synod("job", "wait", "job").code == 0
    assert f"this machine's own {project}; files: true" in synod("job", "logs", "job").out


@pytest.mark.parametrize(
    "step", [f"image: '{IMAGE}'", f"sandbox: true, {on(PLAIN)}"], ids=["image", "sandbox"]
)
@pytest.mark.parametrize(("top", "log"), [("files: [fetch.sh, 'data/*.txt']", "from "), ("", "not found")])
def test_a_step_with_a_root_of_its_own_gets_them_when_it_asks(project, synod, step, top, log):
    assert log in run_without(project, synod, job_file(project, f"command: ./fetch.sh, {step}", top))[1]


@pytest.mark.parametrize(("directory", "code"), [("data", 0), ("daat", 1)])
def test_a_container_fails_in_a_directory_that_is_not_among_them(project, synod, directory, code):
    file = job_file(project, f"command: ls, image: '{IMAGE}', working_directory: {directory}", "files: true")
    assert synod("job", "run", file, "--wait").code == code
    assert ("have no directory daat" in synod("job", "attempts", "job", "--json").out) is bool(code)


@pytest.mark.parametrize("is_gone", [False, True])
def test_a_script_finds_what_is_beside_it(project, synod, is_gone):
    (project / "helper.py").write_text("WORD = 'found'")
    (script := project / "main.py").write_text(
        f"#!/usr/bin/env python3\n#SYNOD constraints='attribute:machine == {PLAIN}'\n"
        "import helper\nprint(helper.WORD)\n"
    )
    if is_gone:
        assert run_without(project, synod, str(script))[1] == "found\n"
    else:
        assert synod("job", "run", str(script), "--wait").code == 0
        assert synod("job", "logs", "main").out == "main[0]#1 | found\n"


def test_a_retry_runs_the_files_that_were_submitted(project, synod):
    file = job_file(project, "command: './fetch.sh; [ $SYNOD_ATTEMPT = 2 ]'", "files: true", name="again")
    assert synod("job", "run", file, "--wait").code == 1
    (project / "data/in.txt").write_text("changed\n")
    assert synod("job", "retry", "again", "--wait").code == 0
    assert synod("job", "logs", "again", "--attempt", "2").out.endswith(f"from {project.parent.name}\n")


def test_a_schedules_job_has_them(project, synod):
    def soon():
        return time.strftime("at(%Y-%m-%dT%H:%M:%S)", time.gmtime(time.time() + 3))

    file = job_file(project, f"command: ./fetch.sh, {on(CONFINED)}", name="nightly")
    until(lambda: synod("cron", "add", soon(), "--job", file, "--name", "nightly").code == 0)
    until(lambda: f"from {project.parent.name}" in synod("job", "logs", "nightly").out)


def test_only_what_has_changed_is_sent_and_teams_share_nothing(project, synod, cluster):
    (project / "big").write_bytes(content := os.urandom(3 << 20))
    file = job_file(project, "command: 'true'")

    def send(user):
        return synod("job", "run", file, "--hold", "--profile", user).err

    assert "sending" in send("ann") and len(blobs(cluster, content)) == 2
    assert "already" in send("ann")
    (project / "data/in.txt").write_text("changed\n")
    assert "sent 8 B; the cluster had the rest" in send("ann")
    assert not re.search("already|the rest", send("bob")) and len(blobs(cluster, content)) == 4


def test_a_team_over_its_quota_is_refused_or_warned(project, synod):
    assert synod("quota", "set", "tight", "--files", "1M").code == 0
    (project / "big").write_bytes(os.urandom(2 << 20))
    asked = synod("job", "run", job_file(project, "command: 'true'", "files: true"), "--team", "tight")
    assert asked.code == 1 and "synod quota set --files" in asked.err, asked
    default = synod("job", "run", job_file(project, "command: 'true'"), "--team", "tight")
    assert default.code == 0 and "are not sent" in default.err, default


def test_a_dry_run_lists_the_files_and_sends_none(project, synod, cluster):
    (project / "latest").symlink_to("data/in.txt")
    file, before = (
        job_file(project, "command: ./fetch.sh, count: 2, memory: 1000G", name="dry"),
        bundles(cluster),
    )
    done = synod("job", "run", file, "--dry-run", "--profile", "ann")
    assert done.code == 0 and "until machines are added" in done.err, done
    assert re.search(r"main +- +2 .* \./fetch.sh\n", done.out) and re.search(r"latest +link\n", done.out)
    listed = synod("job", "run", file, "--dry-run", "--json").json["files"]
    assert sorted(each["path"] for each in listed) == ["data/in.txt", "dry.yaml", "fetch.sh", "latest"]
    assert {each.digest for each in bundles(cluster)} <= {each.digest for each in before}
    assert (
        not blobs(cluster, (project / "data/in.txt").read_bytes()) and synod("job", "show", "dry").code == 1
    )


def test_deleting_a_job_gives_its_quota_back(project, synod):
    assert synod("user", "create", "cy", "--team", "small").code == 0
    assert synod("quota", "set", "small", "--files", "1M").code == 0
    file, key = job_file(project, "command: 'false'", "files: true", name="quota"), ("--profile", "cy")
    (project / "big").write_bytes(os.urandom(2 << 20))
    refused = synod("job", "run", file, "--dry-run", *key)
    assert refused.code == 1 and "synod quota set --files" in refused.err, refused
    (project / "big").write_bytes(os.urandom(600_000))
    assert "FAILED" in synod("job", "run", file, "--wait", *key).out
    (project / "big").write_bytes(os.urandom(600_000))
    assert "may not fit" in synod("job", "run", file, "--dry-run", *key).err
    assert synod("job", "rm", "quota", "--profile", "ann").code == 1
    assert synod("job", "rm", "quota", *key).code == 0
    again = synod("job", "run", file, "--wait", *key)
    assert "FAILED" in again.out and "--files" not in again.err, again


def test_too_many_by_default_are_not_sent_and_the_job_runs_only_in_their_directory(project, synod):
    with (project / "sparse").open("wb") as file:
        file.truncate(101 << 20)
    done = synod("job", "run", job_file(project, f"command: ./fetch.sh, {on(PLAIN)}"), "--wait")
    assert done.code == 0 and "more than 100 MiB" in done.err and ".synodignore" in done.err, done
    log = run_without(project, synod, job_file(project, f"command: echo ran, {on(PLAIN)}"))[1]
    assert log == f"synod: this machine has no {project}\n" and synod("job", "wait", "job").code == 1


def test_a_pattern_that_matches_nothing_is_named_with_its_line(project, synod):
    done = synod("job", "run", job_file(project, "command: 'true'", "files:\n- fetch.sh\n- dta/*"))
    assert done.code == 64 and re.search(r"job.yaml.*3.*matches 'dta/\*'", done.err), done


def test_a_damaged_copy_is_fetched_again(project, synod, cluster):
    file = job_file(project, "command: ./fetch.sh, count: 2, constraints: [distinctInstance]", "files: true")
    job = synod("job", "run", file, "--hold", "--id").out.strip()
    content = (project / "data/in.txt").read_bytes()
    first = min(blobs(cluster, content))
    first.write_bytes(content.upper())
    assert synod("job", "release", job).code == synod("job", "wait", job).code == 0
    assert synod("job", "logs", job).out.count(content.decode()) == 2


def test_lost_files_stop_a_job_and_submitting_again_mends_them(project, synod, cluster):
    default = job_file(project, f"command: echo ran, {on(CONFINED)}", name="default")
    asking = job_file(project, f"command: ./fetch.sh, {on(CONFINED)}", "files: true", name="asking")
    assert [synod("job", "run", file, "--hold").code for file in (default, asking)] == [0, 0]
    for blob in blobs(cluster, (project / "data/in.txt").read_bytes()):
        blob.unlink()
    assert [synod("job", "release", job).code for job in ("default", "asking")] == [0, 0]
    for job in ("default", "asking"):
        assert (ended := synod("job", "wait", job)).code == 1 and "cannot fetch the job's files" in ended.out
    assert synod("job", "run", asking, "--wait").code == 0


def test_the_copy_does_not_count_against_a_limit_on_disk():
    local = local_task("true")
    job = JobTask(job="j", step="s", index=0, attempt=1, files_bytes=5)
    local = replace(local, task=replace(local.task, job=job))
    limited = replace(local, task=replace(local.task, overrides=TaskOverride(disk=1)))
    assert (claim_bytes(local, []), claim_bytes(limited, [])) == (0, (1 << 20) + 5)


def test_a_lost_machine_costs_only_what_came_after_the_last_checkpoint(project, synod, cluster):
    command = "cat $SYNOD_CHECKPOINT/n && exit; echo saved > $SYNOD_CHECKPOINT/n; exec sleep 600"
    step = f"command: '{command}', checkpoint_every: 1s, grace: 0s"
    assert synod("job", "run", job_file(project, step, "files: true", name="train")).code == 0
    [saved] = until(lambda: bundles(cluster, Kind.CHECKPOINT))
    assert len(saved.copies) == 2
    lost = next(it for it in (PLAIN, CONFINED) if cluster.instance_of(it) == saved.copies[0])
    tasks = cluster.tasks_of(lost)
    cluster.kill_agent(lost)
    for task in tasks:
        os.kill(task.pid, 9)
    assert synod("job", "wait", "train").code == 0
    assert synod("job", "logs", "train", "--attempt", "2").out.endswith("saved\n")
    cluster.start_agent(lost)
    cluster.wait_agents(DEADLINE_S)
