"""Job files with directories, through the scheduler, and ``synod job fetch``, in a secure cluster."""

import json
import os
import random
import re
import shutil
import time
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
import structlog
import trio

from cluster.controller.runtime import Runtime
from cluster.feed import share
from cluster.kinds import Kind
from cluster.records.jobs import StepProgress
from cluster.storage.bundles import all_of
from synod.api.bundles.copies import confirmed
from synod.api.bundles.upkeep import BundleUpkeep
from synod.cli.app import run
from synod.cli.common import find_target, load_state, with_journal
from synod.cli.job_fetch import Download
from synod.local.api import wait_api
from synod.local.state import free_ports
from tests.agent.directories.driven import CLUSTER, connected, machines
from tests.support.paced import until
from tests.support.waiting import DEADLINE_S
from tests.synod.cli.conftest import synod

pytestmark = pytest.mark.slow


__all__ = ["synod"]

SHARING, ALSO_SHARING, ALONE = 1, 2, 3


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    home, quick = tmp_path_factory.mktemp("home"), ("--job-data-wait", "0")
    shared = ("--volume", f"synod-jobs={home}/shared", *quick)
    options = {SHARING: shared, ALSO_SHARING: shared, ALONE: quick}
    with pytest.MonkeyPatch.context() as patch, machines(options, {}, tls="require", schedulers=1) as cluster:
        for name in [name for name in os.environ if name.startswith(("AWS_", "SYNOD_", "REQUESTS_CA"))]:
            patch.delenv(name)
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")
        patch.setenv("AWS_CONFIG_FILE", str(home / "config"))
        patch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(home / "credentials"))
        patch.setenv("SYNOD_DIR", str(cluster.folder))
        cluster.start_api(free_ports(1)[0])
        wait_api(cluster, DEADLINE_S)
        assert run(["user", "create", "ann", "--team", "default"]) == 0
        assert run(["user", "create", "bob", "--team", "other"]) == 0
        yield cluster


@pytest.fixture
def submit(cluster, synod, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))

    def submit(name, *options, **tasks):
        done = synod("job", "run", "-", *options, stdin=json.dumps({"name": name, "tasks": tasks}))
        assert done.code == 0, done

    return submit


def on(*agents):
    return {"constraints": [" or ".join(f"attribute:machine == {agent}" for agent in agents)]}


def outcomes(synod, job):
    rows = synod("job", "attempts", job, "--json").json["attempts"]
    return [(row["step"], row["state"]) for row in rows]


@pytest.mark.long
def test_the_example_of_the_docs(submit, synod):
    page = (Path(__file__).parents[3] / "docs/guides/job-files.md").read_text()
    done = synod("job", "run", "-", "--wait", stdin=re.search("```yaml\n(.*?)```", page, re.S)[1])
    assert done.code == 0, done
    assert synod("job", "fetch", "squares", "join", "--to", "results").code == 0
    assert [str(path) for path in sorted(Path("results").rglob("*"))] == ["results/join", "results/join/all"]
    assert Path("results/join/all").read_text() == "0\n1\n4\n"
    again = synod("job", "fetch", "squares", "--to", "results")
    assert (again.code, "results/join exists" in again.err, Path("results/square").exists()) == (
        64,
        True,
        False,
    )
    fetched = synod("job", "fetch", "squares", "--json").json
    assert (fetched["fetched"], Path(fetched["job"], "square/2/result").read_text()) == (4, "4\n")


def test_a_key_fetches_what_its_user_may_see(submit, synod):
    big = 'cd "$SYNOD_OUTPUT"; yes | head -c 3000000 > big'
    submit("big", "--wait", make={"command": big, **on(ALONE)}, idle={"command": "true"})
    assert synod("job", "fetch", "big", "--to", "ann", "--profile", "ann").code == 0
    assert Path("ann/make/big").read_bytes() == b"y\n" * 1_500_000
    refused = synod("job", "fetch", "big", "--to", "bob", "--profile", "bob")
    assert (refused.code, "is not authorized" in refused.err, Path("bob").exists()) == (1, True, False)
    nothing = synod("job", "fetch", "big", "idle")
    assert (nothing.code, "has no such output" in nothing.err) == (1, True)


def test_a_checkpoint_outlives_a_failure_and_a_retry_of_the_job(submit, synod):
    script = 'echo $SYNOD_ATTEMPT >> "$SYNOD_CHECKPOINT/n"'
    script += '; cp "$SYNOD_CHECKPOINT/n" "$SYNOD_OUTPUT"; exit $((SYNOD_ATTEMPT < 3))'
    submit("train", train={"command": script, "retry_delay": "0s", "attempts": 2})
    assert synod("job", "wait", "train").code == 1
    assert synod("job", "retry", "train", "--wait").code == 0
    assert synod("job", "fetch", "train", "--to", ".").code == 0
    assert Path("train/n").read_text().split() == ["1", "2", "3"]


def test_a_fetch_goes_on_where_it_was_and_gives_only_what_counts(submit, synod, cluster):
    script = f'echo $SYNOD_ATTEMPT > "$SYNOD_OUTPUT/n"; [ $SYNOD_TASK_INDEX = 0 -o -e {Path.cwd()}/fixed ]'
    submit("parts", a={"command": script, "count": 3})
    job = synod("job", "wait", "parts", "--json").json["job"]

    def fetch(*words):
        return synod("job", "fetch", "parts", "--to", "out", "--json", *words)

    assert [(it["fetched"], it["kept"]) for it in (fetch().json, fetch().json)] == [(3, 0), (0, 3)]
    shutil.rmtree("out/a.failed-1")
    Path("fixed").touch()
    assert synod("job", "retry", "parts", "--wait").code == 0
    Path("out/a/0/n").write_text("mine")
    Path("out/a/2").mkdir()
    assert "out/a/2 exists" in fetch().err
    Path("out/a/2").rmdir()
    assert fetch("--index", "1").json["fetched"] == 1
    assert synod("job", "fetch", "parts", "--index=1", "--index=0", "--json").json["fetched"] == 2

    # Task 1 is set back, as when its output was lost.
    key = Kind.STEP.key("default", job, "a")
    with connected(cluster) as journal:
        journal.put(key, replace(StepProgress.unpack(journal.get(key).value), succeeded="0,2").pack())
    assert "out/a/1 is the output of attempt 2, which no longer counts" in fetch().err
    shutil.rmtree("out/a/1")
    done = fetch().json
    assert (done["fetched"], done["kept"], [*Path("out").iterdir()]) == (1, 1, [Path("out/a")])
    assert {str(it): it.read_text() for it in Path("out").glob("a/*/n")} == {
        "out/a/0/n": "mine",
        "out/a/2/n": "2\n",
    }


def test_a_fetch_removes_what_a_killed_one_has_left_and_spares_a_running_one(submit, synod):
    submit("again", "--wait", make={"command": 'echo 1 > "$SYNOD_OUTPUT/f"'})
    (killed := Path("out/.synod-fetching-killed/output")).mkdir(parents=True)
    with closing(Download(Path("out"), "other", "", ())) as running:
        running.take({"place": "other", "offset": 0, "size": 9, "data": "AAAA"})
        assert synod("job", "fetch", "again", "--to", "out").code == 0
        assert not killed.parent.exists() and len([*Path("out").glob(".synod-fetching-*/archive")]) == 1
    assert [*Path("out").iterdir()] == [Path("out/make")]


def test_mistakes_on_the_command_line_are_named_once(submit, synod):
    Path("run.sh").write_text("#!/bin/sh\n"), Path("data").touch()
    assert "put -- before FILE" in synod("job", "run", "run.sh", "-n", "5").err
    assert synod("job", "run", "run.sh", "--team", "dta", "--profile", "ann").err.count("not a member") == 1


def test_a_sandbox_has_its_inputs_its_checkpoint_and_an_output(submit, synod):
    script = """
        touch "$SYNOD_INPUTS/x" && exit 1
        cat "$SYNOD_INPUTS/make/f" >> "$SYNOD_CHECKPOINT/f"
        [ "$SYNOD_ATTEMPT" = 2 ] && cp "$SYNOD_CHECKPOINT/f" "$SYNOD_OUTPUT/f"
    """
    submit(
        "graded",
        "--wait",
        make={"command": 'echo 42 > "$SYNOD_OUTPUT/f"'},
        grade={"command": script, "after": ["make"], "sandbox": True, "attempts": 2},
    )
    assert synod("job", "fetch", "graded", "grade", "--to", ".").code == 0
    assert Path("grade/f").read_text() == "42\n42\n"


def test_a_result_outlives_its_machine_though_a_clean_up_follows_it(submit, synod, cluster):
    submit(
        "kept",
        "--wait",
        make={"command": 'echo 6 > "$SYNOD_OUTPUT/f"', **on(ALONE)},
        report={
            "command": 'echo $SYNOD_TASK_INDEX > "$SYNOD_OUTPUT/f"',
            "count": 3,
            "after": "make",
            **on(ALONE),
        },
        cleanup={"command": "true", "after": "report", "when": "always"},
    )
    copies = [
        path
        for it in (SHARING, ALSO_SHARING)
        for path in cluster.agent_folder(it).glob("job-copies/kept-*/*/*")
    ]
    assert [path.parent.name for path in copies] == ["report"] * 3
    cluster.kill_agent(ALONE)
    try:
        assert synod("job", "fetch", "kept", "report", "--to", ".").code == 0
    finally:
        cluster.start_agent(ALONE, attributes={"machine": str(ALONE)})
        cluster.wait_agents(DEADLINE_S)
    assert [Path(f"report/{index}/f").read_text() for index in range(3)] == ["0\n", "1\n", "2\n"]


@pytest.mark.long
def test_a_result_outlives_both_machines_that_had_it_first(submit, synod, cluster):
    submit("twice", "--wait", make={"command": 'echo 6 > "$SYNOD_OUTPUT/f"', "count": 3, **on(ALONE)})
    agents = {cluster.instance_of(agent): agent for agent in (SHARING, ALSO_SHARING, ALONE)}
    target = find_target(None, cluster.folder, None, 30, False)
    [(key, results)] = (
        (key, at.record) for key, at in all_of(load_state(target), CLUSTER) if "twice" in at.record.job
    )
    assert agents[results.copies[0]] == ALONE
    first, second = (agents[instance] for instance in results.copies)

    async def sweep(journal):
        """Run the API's controller, with a shorter interval, until a third machine has them."""
        upkeep, log = BundleUpkeep(0.2), structlog.get_logger()
        async with share(journal) as feed, trio.open_nursery() as nursery:
            given = {"rng": random.Random(0), "wall": time.time, "log": log, "access": target.access()}
            nursery.start_soon(Runtime(journal, feed, [upkeep], **given).run)
            with trio.fail_after(DEADLINE_S):
                while set(dict(all_of(feed.state, CLUSTER))[key].record.copies) <= set(results.copies):
                    await feed.changed()
            nursery.cancel_scope.cancel()

    try:
        cluster.kill_agent(first)
        with_journal(target, sweep)
        cluster.kill_agent(second)
        assert synod("job", "fetch", "twice", "--to", ".").code == 0
    finally:
        for agent in (first, second):
            cluster.start_agent(agent, attributes={"machine": str(agent)})
        cluster.wait_agents(DEADLINE_S)
    assert [Path(f"make/{index}/f").read_text() for index in range(3)] == ["6\n"] * 3


def test_outputs_count_against_a_teams_quota(submit, synod, cluster):
    assert synod("quota", "set", "tight", "--files", "1M").code == 0
    make = {"command": 'head -c 600000 /dev/urandom > "$SYNOD_OUTPUT/f"', "count": 2, **on(ALONE)}
    submit("tight", "--team", "tight", make=make)
    done = synod("job", "wait", "tight")
    assert done.code == 1 and "synod quota set --files" in done.out, done
    assert sorted(outcomes(synod, "tight")) == [("make", "FAILED"), ("make", "SUCCEEDED")]
    assert synod("quota", "set", "tight", "--files", "2M").code == 0
    assert synod("job", "retry", "tight", "--wait").code == 0
    submit("next", "--team", "tight", "--wait", make=make)  # the ended job makes room
    assert not [*cluster.agent_folder(ALONE).glob("jobs/tight-*/*/*")]


def test_a_damaged_result_is_rewritten_from_its_copy_and_a_deleted_copy_is_made_again(submit, synod, cluster):
    submit("mended", "--wait", make={"command": 'echo good > "$SYNOD_OUTPUT/f"', **on(ALONE)})
    target = find_target(None, cluster.folder, None, 30, False)
    state = load_state(target)
    [(key, results)] = ((key, at.record) for key, at in all_of(state, CLUSTER) if "mended" in at.record.job)
    [copy] = cluster.folder.glob("**/job-copies/mended-*/*/*")
    [original] = cluster.agent_folder(ALONE).glob("jobs/mended-*/*/*")
    good = original.read_bytes()

    def confirm():
        return with_journal(target, lambda it: confirmed(it, target.access(), state, CLUSTER, key, results))

    original.write_bytes(good.replace(b"good", b"evil"))  # which nobody downloads
    assert confirm() == results and original.read_bytes() == good
    copy.unlink()
    assert confirm() == results and copy.read_bytes() == good
    for to, damaged in (("changed", good.replace(b"good", b"evil")), ("cut", good[:600])):
        original.write_bytes(damaged)
        assert synod("job", "fetch", "mended", "--to", to).code == 0
        assert Path(to, "make/f").read_text() == "good\n"
        until(lambda: original.exists() and original.read_bytes() == good)
    assert [*cluster.folder.glob("**/job-copies/mended-*/*/*")] == [copy]


def test_a_damaged_result_of_a_team_over_its_quota_is_rewritten_too(submit, synod, cluster):
    assert synod("quota", "set", "full", "--files", "2M").code == 0
    make = {"command": 'head -c 1200000 /dev/urandom > "$SYNOD_OUTPUT/f"', **on(ALONE)}
    submit("full", "--team", "full", "--wait", make=make)
    assert synod("quota", "set", "full", "--files", "1M").code == 0
    [original] = cluster.agent_folder(ALONE).glob("jobs/full-*/*/*")
    good = original.read_bytes()
    original.write_bytes(good[:9000] + b"evil" + good[9004:])
    assert synod("job", "fetch", "full", "--to", ".").code == 0
    until(lambda: original.exists() and original.read_bytes() == good)


@pytest.mark.parametrize(("lost", "made"), [(ALONE, 2), (SHARING, 1)])
def test_what_a_lost_machine_had_is_computed_again_unless_it_was_shared(submit, synod, cluster, lost, made):
    name, gate = f"lost-{lost}", Path("gate").resolve()
    # The first attempt must run on the machine that is lost, and the second elsewhere.
    instances = {agent: str(cluster.instance_of(agent)) for agent in (lost, ALSO_SHARING)}
    assert synod("instance", "drain", instances[ALSO_SHARING]).code == 0
    make = {"command": 'echo 42 > "$SYNOD_OUTPUT/f"', **on(lost, ALSO_SHARING)}
    hold = {"command": f"until [ -e {gate} ]; do sleep 0.1; done", **on(ALSO_SHARING)}
    submit(
        name,
        make=make,
        hold=hold,
        use={"command": 'grep 42 "$SYNOD_INPUTS/make/f"', "after": ["make", "hold"], **on(ALSO_SHARING)},
    )
    until(lambda: ("make", "SUCCEEDED") in outcomes(synod, name))
    cluster.kill_agent(lost)
    assert synod("instance", "activate", instances[ALSO_SHARING]).code == 0
    fetched = synod("job", "fetch", name, "make", "--to", "early")
    assert (fetched.code, Path("early/make/f").exists()) == ((3, False) if lost == ALONE else (0, True))
    assert synod("instance", "remove", instances[lost], "--force").code == 0
    gate.touch()
    assert synod("job", "wait", name).code == 0
    assert outcomes(synod, name).count(("make", "SUCCEEDED")) == made
    cluster.replace_agent(lost)
