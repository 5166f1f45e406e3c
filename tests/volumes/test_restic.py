"""The real restic without an agent: its locks, and remote repositories."""

import os
import shutil
import socket
import subprocess
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import psutil
import pytest
import trio

from agent.backups.restic import Locked, NoRepository, Origin, RepositoryDamaged, Restic
from agent.volumes.store import VolumeError
from cluster.records.backups import BackupPlan
from cluster.storage.snapshots import next_position
from synod.local.state import free_ports
from tests.support.waiting import until
from tests.volumes.repository import create_repository

pytestmark = pytest.mark.system

DATA = os.urandom(2_000_000)
"""More than a pipe holds."""


async def save(restic):
    await restic.save(lambda send: send(DATA), "copy", Origin(runtime="", labels={}))


async def read(restic, snapshot):
    received = bytearray()

    async def receive(piece):
        received.extend(piece)

    await restic.read(snapshot, receive)
    return received


def at(restic, repository, **variables):
    plan = replace(restic.plan, repository=str(repository))
    return replace(restic, plan=plan, variables={**restic.variables, **variables})


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    folder = tmp_path_factory.mktemp("restic")
    plan = BackupPlan(volume="data", repository=str(folder / "repository"), secret="s", series="ours")
    restic = Restic("c", plan, {"RESTIC_PASSWORD": "correct-horse"}, folder / "cache")
    create_repository(folder / "repository", "correct-horse")
    trio.run(save, restic)
    return restic, *trio.run(restic.snapshots)


@pytest.fixture
def saved(original, tmp_path):
    """Return a repository of the test's own, and its snapshot."""
    restic, snapshot = original
    return at(restic, shutil.copytree(restic.plan.repository, tmp_path / "repository")), snapshot


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Return what puts a script in a program's place."""

    def install(program, script):
        (tmp_path / program).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / program).chmod(0o755)

    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return install


async def test_a_snapshot_cannot_be_pruned_while_it_is_read(saved):
    restic, snapshot = saved
    with pytest.raises(Locked):
        await restic.read(snapshot, lambda _piece: restic.forget([snapshot]))


async def test_anothers_lock_does_not_block_a_read_and_one_that_is_overtaken_is_continued(
    saved, install, tmp_path
):
    restic, snapshot = saved
    real, cut, locks = shutil.which("restic"), tmp_path / "cut", Path(restic.plan.repository, "locks")
    overtaken = f'[ -e {cut} ] || {{ touch {cut}; {real} "$@" | head -c 100001; exit 1; }}'
    chatty = "*--quiet*) ;; *) echo repo already locked"  # as 0.18 is
    install("restic", f'case "$*" in *--no-lock*) {overtaken};; {chatty};; esac; exec {real} "$@"')
    # It locks the repository as a prune does, and then waits for a new password.
    command = [real, "--no-cache", "-r", restic.plan.repository, "key", "passwd"]
    holder = await trio.lowlevel.open_process(command, env=restic.variables, stdin=subprocess.PIPE)
    try:
        until(lambda: any(locks.glob("?" * 64)))
        assert await read(restic, snapshot) == DATA and cut.exists()
    finally:
        holder.kill()
        await holder.wait()
        await holder.stdin.aclose()


def test_a_rest_server_gets_the_user_of_the_url_and_the_password_of_the_secret(saved, tmp_path):
    def is_listening():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    (restic, snapshot), [port], password = saved, free_ports(1), "p@ss/w: \\1d"
    url = f"rest:http://me@127.0.0.1:{port}/"
    options = "--addr", f"127.0.0.1:{port}", "--user", "me", "--pass", password, "--config", tmp_path / "none"
    with subprocess.Popen(["rclone", "serve", "restic", restic.plan.repository, *options]) as server:
        try:
            until(is_listening)
            remote = at(restic, url, RESTIC_REST_PASSWORD=password)
            trio.run(save, remote)
            assert trio.run(read, remote, snapshot) == DATA
            refused = at(restic, url, RESTIC_REST_USERNAME="author", RESTIC_REST_PASSWORD="guess")
            with pytest.raises(VolumeError, match="Unauthorized"):  # before the export, which stops writers
                trio.run(refused.save, None, "copy", Origin(runtime="", labels={}))
        finally:
            server.kill()


async def test_snapshots_are_listed_as_they_were_made_whatever_the_clock_said(saved, install):
    restic, real = saved[0], shutil.which("restic")
    for year in (2099, 2001):
        dated = f'*" backup "*) exec {real} "$@" --time "{year}-01-01 00:00:00"'
        install("restic", f'case "$*" in {dated};; esac; exec {real} "$@"')
        position = next_position(list(await restic.snapshots()), (year - 1970) * 365 * 86_400)
        await restic.save(lambda send: send(b"x"), str(year), Origin(runtime="", labels={}), 0, position)
    assert [snapshot.copy for snapshot in await restic.snapshots()] == ["copy", "2099", "2001"]


def largest_pack(restic):
    return max(Path(restic.plan.repository).glob("data/*/*"), key=lambda pack: pack.stat().st_size)


async def test_a_missing_pack_fails_a_check_and_is_not_waited_for_by_a_read(saved):
    restic, snapshot = saved
    (pack := largest_pack(restic)).unlink()
    with pytest.raises(RepositoryDamaged, match=pack.name[:8]):
        await restic.check()
    with trio.fail_after(60), pytest.raises(VolumeError, match="no such file"):
        await read(restic, snapshot)


async def test_the_reason_that_ssh_gives_is_shown(saved, install):
    lines = "subprocess ssh: Host key verification failed.\nFatal: unable to start the sftp session"
    install("restic", f"echo '{lines}' >&2; exit 1")
    with pytest.raises(VolumeError, match="ssh: Host key verification failed"):
        await saved[0].snapshots()


async def test_a_missing_bucket_is_not_waited_for(saved, install):
    """The line is that of restic 0.18.1; Debian 12's does not retry."""
    line = "Stat(<config/>) returned error, retrying after 1.3s: Stat: The specified bucket does not exist"
    install("restic", f"yes '{line}' | head -3 >&2; sleep 3600")
    with trio.fail_after(10), pytest.raises(NoRepository, match="backup: Stat: The specified bucket"):
        await save(saved[0])


async def test_restic_is_killed_before_tasks_when_memory_runs_out(saved, install):
    install("restic", """echo '"status"'; cat >/dev/null; cat /proc/$$/oom_score_adj >&2; exit 1""")
    with pytest.raises(VolumeError, match="backup: 1000"):
        await save(saved[0])


async def test_a_damaged_snapshot_does_not_hide_the_size_of_another(saved):
    restic, _ = saved
    [index] = await trio.Path(restic.plan.repository, "index").iterdir()
    await save(restic)
    await index.unlink()
    assert [each.size for each in await restic.with_sizes(await restic.snapshots())] == [None, len(DATA)]


@pytest.mark.parametrize("is_uploading", [True, False])
async def test_restic_may_leave_its_input_unread_only_while_it_uploads(
    original, install, monkeypatch, is_uploading
):
    """The stand-in transfers a burst for each look at it, so the machine's speed does not matter."""
    burst = f"printf %{300_000 if is_uploading else 100}s >/dev/null"
    ending = """cat >/dev/null; echo '"snapshot_id":"ab"'"""
    install("restic", f"""echo '"status"'; for n in $(seq 30); do kill -STOP $$; {burst}; done; {ending}""")
    counters, bursts = psutil.Process.io_counters, iter(range(1, 31))

    def after_a_burst(process):
        until(lambda: process.status() == psutil.STATUS_STOPPED)
        if next(bursts) == 30:
            monkeypatch.setattr("agent.backups.restic.STALL_S", 1_000)
        counted = counters(process)
        process.resume()
        return counted

    monkeypatch.setattr(psutil.Process, "io_counters", after_a_burst)
    monkeypatch.setattr("agent.backups.restic.STALL_S", 0.1)
    with nullcontext() if is_uploading else pytest.raises(VolumeError, match="has not responded"):
        await save(original[0])
