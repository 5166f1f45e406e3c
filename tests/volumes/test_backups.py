"""Backups by the real restic, on a cluster under TLS: two agents with Docker, and one that runs processes."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import psutil
import pytest

from agent.host.folder import volume_directory
from agent.volumes.engine import EngineStore
from cluster import keys
from cluster.records.backups import Action, BackupPlan, BackupRun
from journal import sync
from synod.local import LocalCluster
from synod.local.commands import overridden
from tests.dockerd import IMAGE, Dockerd, dockerd
from tests.support.paced import until
from tests.synod.cli.conftest import Done, Synod
from tests.volumes.repository import create_repository
from tests.volumes.world import Site, content, fill, local_cluster, rows

pytestmark = pytest.mark.system

PASSWORD = "correct-horse"
RESTIC = """#!/bin/sh
# While the file `fault` exists, data stops flowing after 20,000 bytes, and that file's command is run.
cut() {{ head -c 20000; touch {folder}/reached; . {folder}/fault; }}
[ -e {folder}/fault ] && case " $* " in
    *" backup "*) cut | {real} "$@"; exit ;;
    *" dump "*) {real} "$@" | cut; exit 1 ;;
esac
exec {real} "$@"
"""


@dataclass
class Machines(Site):
    """The first two instances have a Docker engine each."""

    engines: tuple[Dockerd, ...]
    folder: Path

    def data(self, instance: str, name: str) -> Path:
        if (index := self.instances.index(instance)) < 2:
            return self.engines[index].folder / "data" / "volumes" / name / "_data"
        return volume_directory(self.cluster.agent_folder(index + 1), name)

    def number(self, instance: str) -> int:
        return self.instances.index(instance) + 1

    def serve(self, name: str, **container: Any) -> Path:
        """Run a process on the third instance that adds a row as it starts and as it stops."""
        file = f'"$SYNOD_VOLUME_{name.upper()}/rows"'
        script = f"trap 'echo stop >> {file}; exit' TERM; echo start >> {file}; sleep 3600 & wait"
        main = {"name": "main", "image": "any", "memory": 64, "command": ["sh", "-c", script], **container}
        pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
        self.ecs.register_task_definition(
            family=name,
            containerDefinitions=[{**main, "mountPoints": [{"sourceVolume": name, "containerPath": "/d"}]}],
            volumes=[{"name": name, "dockerVolumeConfiguration": pinned}],
        )
        here = {"type": "memberOf", "expression": "attribute:tests == processes"}
        self.ecs.create_service(
            serviceName=name, taskDefinition=name, desiredCount=1, placementConstraints=[here]
        )
        data = self.data(self.instances[2], name)
        until(lambda: rows(data))
        self.until_steady(name)
        return data

    def back_up(self, name: str, *options: str) -> Done:
        usual = "--repository", self.repository, "--secret", "restic"
        return self.synod("volume", "backup", name, *overridden(usual, options))

    @property
    def repository(self) -> str:
        return str(self.folder / "repository")

    def saved(self, name: str) -> list[str]:
        """Ask restic itself for a volume's snapshots."""
        command = ["restic", "snapshots", "--json", "--no-cache", "--no-lock", "--tag", f"volume={name}"]
        environment = {**os.environ, "RESTIC_REPOSITORY": self.repository, "RESTIC_PASSWORD": PASSWORD}
        return [it["id"] for it in json.loads(subprocess.check_output(command, env=environment))]

    def alarm(self, name: str) -> tuple[str, str]:
        alarms = {row["name"]: row for row in self.must("alarm", "list", "--json").json["alarms"]}
        row = alarms.get(f"synod:backup/default/{name}", {})
        return row.get("state", ""), row.get("reason", "")

    @contextmanager
    def fault(self, command: str) -> Iterator[None]:
        (self.folder / "reached").unlink(missing_ok=True)
        (self.folder / "fault").write_text(command)
        try:
            yield
        finally:
            (self.folder / "fault").unlink()

    def until_cut(self) -> None:
        until((self.folder / "reached").exists)

    def kill(self, instance: str) -> None:
        """Kill an agent, and wait for the end of its restic."""
        agent = psutil.Process(self.cluster.running()[f"agent-{self.number(instance)}"])
        restics = [child for child in agent.children() if child.name() == "restic"]
        self.cluster.kill_agent(self.number(instance))
        until(lambda: not any(it.is_running() and it.status() != psutil.STATUS_ZOMBIE for it in restics))


@pytest.fixture(scope="module")
def running(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[LocalCluster, tuple[Dockerd, ...], Path]]:
    folder = tmp_path_factory.mktemp("restic")
    (folder / "restic").write_text(RESTIC.format(folder=folder, real=shutil.which("restic")))
    (folder / "restic").chmod(0o755)
    create_repository(folder / "repository", PASSWORD)
    with pytest.MonkeyPatch.context() as patch, dockerd(bridge="none") as one, dockerd(bridge="none") as two:
        patch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        with local_cluster(
            tmp_path_factory.mktemp("backups"), [one.socket, two.socket, None], "require", "--grace", "5"
        ) as cluster:
            yield cluster, (one, two), folder


@pytest.fixture
def site(running, synod: Synod, monkeypatch: pytest.MonkeyPatch) -> Machines:
    cluster, engines, folder = running
    monkeypatch.setenv("SYNOD_DIR", str(cluster.folder))
    site = Machines(cluster, synod, engines, folder)
    site.must("secret", "put", "restic", "-", stdin=PASSWORD + "\n")
    site.ecs.put_attributes(
        attributes=[{"name": "tests", "value": "processes", "targetId": site.instances[2]}]
    )
    return site


@contextmanager
def meanwhile(
    *arguments: str, key: dict[str, str] | None = None
) -> Iterator[Future[subprocess.CompletedProcess[str]]]:
    """Run a command in a process of its own; with the variables of a ``key``, through the API."""
    environment = {**os.environ, **key, "SYNOD_DIR": "/nonexistent"} if key else None
    command = [sys.executable, "-m", "synod", *arguments]
    with ThreadPoolExecutor() as pool:
        yield pool.submit(
            subprocess.run, command, env=environment, capture_output=True, text=True, timeout=120, check=False
        )


def fails(done: Done, words: str) -> bool:
    assert done.code != 0 and words in done.err and PASSWORD not in done.err, done
    return True


def test_a_stopped_writer_comes_back_whatever_happens_and_a_restore_replaces_only_when_asked(
    site: Machines,
) -> None:
    data, home = site.serve("files"), site.instances[2]
    fill(data)
    before = content(data)
    assert site.back_up("files", "--keep", "1").code == 0
    [first] = site.saved("files")
    until(lambda: rows(data) == ["start", "stop", "start"])

    with site.fault("sleep 3600"):
        assert fails(site.back_up("files", "--time-limit", "4"), "did not end within 4 s")
        until(lambda: rows(data) == ["start", "stop"] * 2 + ["start"])
    until(lambda: site.alarm("files")[0] == "ALARM")
    with site.fault("sleep 3600"), meanwhile("volume", "backup", "files", "--time-limit", "100") as command:
        site.until_cut()
        until(lambda: site.service("files")["pendingCount"] == 1)
        [waiting] = site.ecs.list_tasks(serviceName="files")["taskArns"]
        site.must("stop", waiting.rpartition("/")[2], "--wait")
        assert rows(data) == ["start", "stop"] * 3, "the next task waits"
        site.kill(home)
        site.cluster.start_agent(3)
        assert "the agent was restarted" in command.result().stderr
    until(lambda: rows(data) == ["start", "stop"] * 3 + ["start"])

    (data / "later").touch()
    assert fails(site.synod("volume", "restore", "files"), "add --overwrite")
    with site.fault("true"):
        assert fails(site.synod("volume", "restore", "files", "--overwrite"), "restic dump")
    assert (data / "later").exists() and len(rows(data)) == 7, "a damaged snapshot costs nothing"
    assert first[:8] in site.must("volume", "restore", "files", "--overwrite").out
    until(lambda: rows(data) == ["start", "stop", "start"])
    assert content(data) == before
    with sync.connect(site.cluster.endpoints, identity=site.cluster.identity("operator")) as journal:
        plan = BackupPlan.unpack(journal.get(keys.backup_plan("default", "files")).value)
        old = BackupRun(action=Action.RESTORE, plan=plan, created_at=time.time(), overwrite=True, history="x")
        journal.put(key := keys.Kind.BACKUP_RUN.key("default", home, "replayed"), old.pack())
        until(lambda: BackupRun.unpack(journal.get(key).value).ended_at)
        assert "before the journal was restored" in BackupRun.unpack(journal.get(key).value).error
    site.must("volume", "backup", "files", "--off")
    until(lambda: site.alarm("files") == ("", ""))


def test_only_a_whole_dump_is_a_backup_and_pushes_out_an_old_one(site: Machines, tmp_path: Path) -> None:
    data, script, loaded = site.serve("dumped"), tmp_path / "dump", tmp_path / "loaded"

    def dump(text: str) -> Done:
        script.write_text(text)
        return site.back_up("dumped", "--dump", f"sh {script}", "--load", f"tee {loaded}", "--keep", "1")

    assert dump("echo one").code == 0
    assert fails(dump("echo half; echo disk on fire >&2; exit 3"), "exit code 3: disk on fire")
    assert fails(dump("true"), "the dump is empty")
    assert rows(data) == ["start"]
    script.write_text(f"head -c 300000 /dev/zero; touch {tmp_path}/printed; sleep 3600")
    with meanwhile("volume", "backup", "dumped") as command:
        until((tmp_path / "printed").exists)
        site.kill(site.instances[2])
        site.cluster.start_agent(3)
        assert command.result().returncode
    [first] = site.saved("dumped")
    until(lambda: site.alarm("dumped")[0] == "ALARM")

    assert dump("seq 100000").code == 0
    [second] = site.saved("dumped")
    until(lambda: site.alarm("dumped")[0] == "OK")
    site.must("volume", "restore", "dumped", "--overwrite")
    assert second != first and loaded.read_text().split() == [str(n + 1) for n in range(100000)]

    assert fails(dump("cat /absent | gzip"), "the dump is empty; its command printed: cat: /absent")
    script.write_text("echo header; echo no such table >&2")
    shrunk = site.back_up("dumped", "--dump", f"sh {script}", "--time-limit", "777")
    assert fails(shrunk, "shrank from 575.1 KiB to 7 B")
    assert 777 in [row["time_limit_s"] for row in site.must("volume", "backups", "--json").json["backups"]]
    changed = site.must("volume", "backup", "dumped", "--dump", f"sh -e {script}")
    assert "no such table" in changed.err
    assert fails(
        site.synod("volume", "restore", "dumped", "--snapshot", second, "--into", "x"), "with --load"
    )
    until(lambda: "shrank" in site.alarm("dumped")[1])
    assert site.must("volume", "snapshots", "dumped").out.count("7 B (shrunk)") == 2
    assert fails(site.synod("volume", "restore", "dumped", "--overwrite"), f"half the size of {second[:8]}")
    noisy = "--snapshot", second, "--load", "sh -c 'cat >/dev/null; (echo ERROR; seq 900) >&2; exit 1'"
    assert fails(site.synod("volume", "restore", "dumped", "--overwrite", *noisy), "exit code 1: ERROR 1 2")
    site.must("volume", "backup", "dumped", "--accept")
    until(lambda: site.alarm("dumped")[0] == "OK")
    assert len(site.saved("dumped")) == 1 and "7 B" in site.must("volume", "backups").out


def test_a_snapshot_is_tried_in_another_volume_and_restored_before_a_first_start(site: Machines) -> None:
    script = "trap exit TERM; echo start >> /data/rows; sleep 3600 & wait"
    db = {"image": IMAGE, "command": ["sh", "-c", script], "network_mode": "none", "volumes": ["data:/data"]}
    site.apply(project := {"name": "wiki", "services": {"db": db}, "volumes": {"data": None}})
    home = site.until_state("wiki_data", "ok")["instance"]
    until(lambda: rows(site.data(home, "wiki_data")))
    site.until_steady("wiki-db")
    for listing in ("list", "backups"):
        assert re.search("wiki_data .*not backed up", site.must("volume", listing).out)
    assert site.back_up("wiki_data", "--dump", "busybox tar -C /data -c .", "--keep-weekly", "4").code == 0

    for options in ((), ("--overwrite",)):
        site.must("volume", "restore", "wiki_data", "--into", "trial", *options)
        assert rows(site.data(home, "trial")) == rows(site.data(home, "wiki_data")) == ["start"]
    assert fails(site.synod("volume", "restore", "wiki_data", "--into", "trial"), "add --overwrite")
    assert fails(site.synod("volume", "restore", "wiki_data", "--into", "", "--overwrite"), "cannot be empty")
    assert fails(site.synod("volume", "restore", "wiki_data", "--into", "../x"), "not a volume's name")
    trial = site.engines[site.number(home) - 1].call(lambda api: api.volume("trial"))
    assert "wiki" not in trial["Labels"].values()
    until(lambda: not any(site.data(home, "trial").parents[1].glob("synod-restore-*")))

    site.stop_service("wiki-db")
    site.must("volume", "backup", "wiki_data", "--off")
    site.must("volume", "rm", "wiki_data")
    source, other = (
        ("--repository", site.repository, "--secret", "restic"),
        site.instances[2 - site.number(home)],
    )
    assert len(site.must("volume", "snapshots", "wiki_data", *source, "--json").json["snapshots"]) == 1
    assert fails(site.synod("volume", "restore", "wiki_data", *source), "--to")
    assert "not backed up" in site.must("volume", "restore", "wiki_data", *source, "--to", other).err
    site.apply(project)
    until(lambda: rows(site.data(other, "wiki_data")) == ["start", "start"])


def test_a_backup_into_a_damaged_repository_raises_the_alarm_and_removes_nothing(
    site: Machines, tmp_path: Path
) -> None:
    data, repository = site.serve("rotten"), tmp_path / "repository"
    (data / "large").write_bytes(os.urandom(100_000))
    create_repository(repository, PASSWORD)
    options = "--repository", str(repository), "--dump", f"tar -C {data} -c large", "--keep", "1"
    assert site.back_up("rotten", *options).code == 0
    pack = max(repository.glob("data/*/*"), key=lambda path: path.stat().st_size)
    whole = pack.read_bytes()
    pack.chmod(0o600)
    pack.write_bytes(bytes(8) + whole[8:])
    assert fails(site.synod("volume", "backup", "rotten"), "its repository is damaged")
    until(lambda: "damaged" in site.alarm("rotten")[1])
    assert len(list(repository.glob("snapshots/*"))) == 2
    pack.write_bytes(whole)
    site.must("volume", "backup", "rotten")
    until(lambda: site.alarm("rotten")[0] == "OK")
    assert len(list(repository.glob("snapshots/*"))) == 1


def test_a_dump_whose_task_was_stopped_is_no_backup(site: Machines, tmp_path: Path) -> None:
    begun, may_end = tmp_path / "begun", tmp_path / "may-end"
    script = f'trap "touch {may_end}" TERM; echo start > "$SYNOD_VOLUME_CUT/rows"; while :; do sleep 1; done'
    site.serve("cut", command=["sh", "-c", script], stopTimeout=20)
    dump = f"sh -c 'echo half; touch {begun}; until [ -e {may_end} ]; do sleep 0.1; done'"
    options = "--repository", site.repository, "--secret", "restic", "--dump", dump, "--load", "cat"
    with meanwhile("volume", "backup", "cut", *options) as command:
        until(begun.exists)
        [task] = site.ecs.list_tasks(serviceName="cut")["taskArns"]
        site.ecs.stop_task(task=task)
        assert "was stopped during the dump command" in command.result().stderr
    assert not site.saved("cut")


def test_a_tasks_dump_makes_no_set_id_program(site: Machines) -> None:
    data = site.serve("tarred")
    (data / "tool").write_text("#!/bin/sh\n")
    (data / "tool").chmod(0o4751)
    dump = ("--dump", f"tar --xattrs -C {data} -c .")
    assert fails(site.back_up("tarred", *dump), "'data/tool' has a set-id bit")
    (data / "tool").chmod(0o751)
    os.setxattr(data / "tool", "user.sum", b"\xff")
    assert site.back_up("tarred", *dump).code == 0
    os.removexattr(data / "tool", "user.sum")
    site.must("volume", "restore", "tarred", "--overwrite")
    assert os.getxattr(data / "tool", "user.sum") == b"\xff"


def test_nothing_is_stopped_for_a_backup_that_cannot_work(site: Machines, tmp_path: Path) -> None:
    site.must("secret", "put", "needed", "-", stdin="x")
    data = site.serve("wary", secrets=[{"name": "X", "valueFrom": "needed"}])
    site.must("secret", "rm", "needed")
    refused = site.back_up("wary")
    assert fails(refused, "would not start again") and fails(refused, "needed")
    site.must("secret", "put", "wrong", "-", stdin="guess")
    assert fails(site.back_up("wary", "--secret", "wrong"), "wrong password")
    for options, words in {
        ("--secret", "absent"): "there is no secret absent",
        ("--repository", "relative"): "absolute path",
        ("--schedule", "at(2099-01-01T00:00:00)"): "does not repeat",
        ("--timezone", "Mars"): "unknown time zone",
        ("--load", "psql"): "need a dump command",
        ("--dump", "pg_dump | gzip"): "without a shell",
    }.items():
        assert fails(site.back_up("wary", *options), words)
    assert rows(data) == ["start"]

    elsewhere = ("--repository", str(tmp_path / "disk"), "--dump", f"tar -C {data} -c .")
    assert site.back_up("wary", *elsewhere).code == 0
    shutil.rmtree(tmp_path / "disk")
    assert (
        fails(site.back_up("wary", *elsewhere), "unable to open config") and not (tmp_path / "disk").exists()
    )
    assert fails(site.back_up("wary", "--dump", f"tar -C {data} -c --no-recursion ."), "the dump is empty")
    assert fails(site.back_up("wary", "--dump", "seq 1000"), "without --load")
    assert fails(site.back_up("wary", "--dump", f"tar -C {data.parent} -c data"), "would not restore it")


@pytest.mark.system
def test_a_lost_machines_volume_is_restored_on_another_and_never_mounted_half(site: Machines) -> None:
    script = "trap exit TERM; echo start >> /data/rows; sleep 3600 & wait"
    db = {"image": IMAGE, "command": ["sh", "-c", script], "network_mode": "none", "volumes": ["data:/data"]}
    site.apply({"name": "shop", "services": {"db": db}, "volumes": {"data": None}})
    home = site.until_state("shop_data", "ok")["instance"]
    other = site.instances[2 - site.number(home)]
    old, new = site.data(home, "shop_data"), site.data(other, "shop_data")
    until(lambda: rows(old))
    fill(old)
    before = content(old)
    assert site.back_up("shop_data").code == 0
    until(lambda: len(rows(old)) == 2)
    site.until_steady("shop-db")
    (old / "tool").chmod(0o751)
    dumped_content = content(old, attributes=False)
    assert site.back_up("shop_data", "--dump", "busybox tar -C /data -c .").code == 0
    stopped, dumped = (
        row["id"] for row in site.must("volume", "snapshots", "shop_data", "--json").json["snapshots"]
    )
    assert fails(site.synod("volume", "restore", "shop_data", "--to", other), "restore it there")

    site.cluster.kill_agent(site.number(home), signal.SIGTERM)
    site.until_state("shop_data", "unavailable")
    assert fails(site.synod("volume", "restore", "shop_data"), "--to")
    exports = site.must("user", "create", "laptop", "--admin", "--no-profile").out.splitlines()
    key = dict(shlex.split(line)[1].split("=", 1) for line in exports if line.startswith("export "))
    with ExitStack() as stack:
        with site.fault("sleep 3600"):
            command = stack.enter_context(meanwhile("volume", "restore", "shop_data", "--to", other, key=key))
            site.until_cut()
            until(lambda: other in site.volumes()["shop_data"]["other_copies"] and new.exists())
            site.kill(other)
        row = site.volumes()["shop_data"]
        assert row["instance"] == home and "has a copy" not in row["reason"], "a part is no copy"
        site.cluster.start_agent(site.number(other))
        assert dumped[:8] in command.result().stdout, command.result()
    until(lambda: len(rows(new)) == 3)
    assert content(new, attributes=False) == dumped_content

    site.cluster.start_agent(site.number(home))
    until(
        lambda: (
            not site.engines[site.number(home) - 1].call(
                lambda api: EngineStore(api, "default", home).users("shop_data")
            )
        )
    )
    row = site.until_state("shop_data", "ok")
    assert (row["instance"], row["other_copies"], len(rows(old))) == (other, [home], 2)
    assert f"`synod volume rm shop_data --on {home[:8]}`" in row["reason"]

    earlier = ("volume", "restore", "shop_data", "--snapshot", stopped[:8], "--overwrite")
    engine, host = site.engines[site.number(other) - 1], {"NetworkMode": "none", "Binds": ["shop_data:/data"]}
    engine.call(
        lambda api: api.create("stranger", {"Image": IMAGE, "Cmd": ["sleep", "3600"], "HostConfig": host})
    )
    assert fails(site.synod(*earlier), "`docker rm stranger`")
    assert len(rows(new)) == 3, "its writer was not restarted"
    assert fails(site.back_up("shop_data", "--dump", "tra"), "tra is not in the container")
    assert "busybox" in site.must("volume", "backups", "--json").out, "the settings that worked stay"
    engine.call(lambda api: api.start("stranger"))
    site.until_steady("shop-db")
    assert fails(site.synod("volume", "backup", "shop_data", "--dump", ""), "in use by container stranger")
    engine.call(lambda api: api.remove("stranger", force=True))
    site.must(*earlier)
    until(lambda: len(rows(new)) == 2)
    assert content(new) == before


def test_a_writer_whose_image_is_gone_is_not_stopped(site: Machines) -> None:
    for engine in site.engines:
        engine.call(lambda api: api.tag_image(IMAGE, "fleeting", "1"))
    script = "trap exit TERM; echo start >> /data/rows; sleep 3600 & wait"
    db = {"image": "fleeting:1", "pull_policy": "never", "command": ["sh", "-c", script]}
    db |= {"network_mode": "none", "volumes": ["data:/data"]}
    site.apply({"name": "blog", "services": {"db": db}, "volumes": {"data": None}})
    site.until_steady("blog-db")
    tasks = site.ecs.list_tasks(serviceName="blog-db")["taskArns"]
    for engine in site.engines:
        engine.call(lambda api: api.remove_image("fleeting:1"))
    assert fails(site.back_up("blog_data"), "would not start again: CannotPullContainerError")
    assert site.ecs.list_tasks(serviceName="blog-db")["taskArns"] == tasks
