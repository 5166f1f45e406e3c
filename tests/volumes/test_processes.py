"""Volumes of the process runtime, on a cluster without TLS; and moves that do not get to their end."""

import random
import shutil
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from agent.client.volumes import VolumeClient
from agent.host.folder import volume_directory
from agent.volumes.keeper import SEEDING
from cluster import keys, offers
from cluster.feed import follow
from cluster.records import Task, TaskDefinition, VolumeHome, task_of
from cluster.records.pins import host_paths_name
from journal import sync
from journal.client import connect
from schedulers.run_task import RunRequest, run_tasks
from schedulers.sdk import open_scheduler
from synod.admin.volumes import Volumes
from synod.local import LocalCluster
from tests.harness.sets import long
from tests.support.paced import until
from tests.synod.cli.conftest import Synod, schedule_soon
from tests.volumes.world import Site, content, fill, local_cluster, rows

pytestmark = pytest.mark.slow


class Machines(Site):
    def data(self, instance: str, name: str) -> Path:
        return volume_directory(self.cluster.agent_folder(self.instances.index(instance) + 1), name)

    def other(self, instance: str) -> str:
        return self.instances[1 - self.instances.index(instance)]

    def define(self, name: str) -> None:
        """Register a family that has one pinned volume, both of that name."""
        script = f'echo row >> "$SYNOD_VOLUME_{name.upper()}/rows"; exec sleep 3600'
        main = {"name": "main", "image": "any", "memory": 16, "command": ["sh", "-c", script]}
        pinned = {"scope": "shared", "autoprovision": True, "labels": {"io.synod.pinned": "true"}}
        self.ecs.register_task_definition(
            family=name,
            containerDefinitions=[{**main, "mountPoints": [{"sourceVolume": name, "containerPath": "/d"}]}],
            volumes=[{"name": name, "dockerVolumeConfiguration": pinned}],
        )

    def serve(self, name: str) -> str:
        """Run a service of such a family; return its instance."""
        self.define(name)
        self.ecs.create_service(serviceName=name, taskDefinition=name, desiredCount=1)
        home = str(self.until_state(name, "ok")["instance"])
        until(lambda: rows(self.data(home, name)))
        return home


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    with local_cluster(tmp_path_factory.mktemp("volumes"), [None, None], "off") as cluster:
        yield cluster


@pytest.fixture
def site(running: LocalCluster, synod: Synod, monkeypatch: pytest.MonkeyPatch) -> Machines:
    monkeypatch.setenv("SYNOD_DIR", str(running.folder))
    return Machines(running, synod)


def test_an_agent_starts_no_task_beside_one_that_was_taken_in(site: Machines) -> None:
    """Whoever places it: a scheduler may do so before the agent has entered the other task."""
    site.define("adopted")
    [first] = site.ecs.run_task(taskDefinition="adopted", startedBy="first")["tasks"]
    home = site.until_state("adopted", "ok")["instance"]
    until(lambda: rows(site.data(home, "adopted")))
    with sync.connect(site.cluster.endpoints) as journal:
        key = keys.task("default", home, first["taskArn"].rpartition("/")[2])
        record = journal.get(key)
        assert record is not None
        task = Task.unpack(record.value)
        journal.put(key, replace(task, started_by="taken-in").pack())
        journal.offer(offers.place("default", home, "second", task, at=journal.revision()))

    def second() -> dict[str, Any]:
        return next(row for row in site.must("ps", "-a", "--json").json["tasks"] if row["task"] == "second")

    until(lambda: second()["last_status"] != "PENDING")
    assert "`synod stop " in second()["reason"] and rows(site.data(home, "adopted")) == ["row"]
    site.must("stop", first["taskArn"].rpartition("/")[2], "--wait")


class Killed(BaseException):
    """Ends a command as SIGKILL would: it has no handler for this."""


@pytest.mark.parametrize(
    ("owner", "step", "calls"),
    [
        long(Volumes, "_stop_users", 0),
        long(VolumeClient, "copy", 0),
        long(VolumeClient, "checksum", 0),
        (Volumes, "_offer", 1),
        (VolumeClient, "remove", 0),
        long(Volumes, "_offer", 2),
    ],
)
def test_a_move_that_is_killed_loses_nothing_and_can_be_run_again(
    site: Machines, monkeypatch: pytest.MonkeyPatch, owner: type, step: str, calls: int
) -> None:
    name = f"{step.strip('_')}{calls}"
    home = site.serve(name)
    other = site.other(home)
    fill(site.data(home, name))
    before, real, left = content(site.data(home, name)), getattr(owner, step), iter(range(calls))

    async def dies(*arguments: Any) -> Any:
        if next(left, None) is None:
            raise Killed
        return await real(*arguments)

    with monkeypatch.context() as patch, pytest.raises(Killed):
        patch.setattr(owner, step, dies)
        site.synod("volume", "move", name, "--to", other)
    assert content(site.data(site.volumes()[name]["instance"], name)) == before
    site.must("volume", "move", name, "--to", other)
    until(lambda: rows(site.data(other, name)) == ["row", "row"])
    assert content(site.data(other, name)) == before and not site.data(home, name).parent.exists()
    assert site.volumes()[name]["other_copies"] == []


def test_a_damaged_copy_never_becomes_the_home_and_the_move_can_be_cancelled(
    site: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = site.serve("damaged")
    other, real = site.other(home), VolumeClient.copy

    async def damages(*arguments: Any) -> None:
        await real(*arguments)
        (site.data(other, "damaged") / "rows").chmod(0o600)

    monkeypatch.setattr(VolumeClient, "copy", damages)
    done = site.synod("volume", "move", "damaged", "--to", other)
    assert done.code == 1 and "the copy differs" in done.err
    site.until_event("damaged", "is being moved")
    assert site.synod("volume", "pin", "damaged", other).code == 2
    site.must("volume", "move", "damaged", "--to", home)
    until(lambda: rows(site.data(home, "damaged")) == ["row", "row"])
    assert not site.data(other, "damaged").exists()


def test_nothing_is_moved_by_an_agent_that_would_drop_attributes(
    site: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, real = site.serve("earlier"), VolumeClient.inspect
    for earlier in site.instances:

        async def inspect(client: VolumeClient, instance: Any, name: str, earlier: str = earlier) -> Any:
            return replace(await real(client, instance, name), keeps_attributes=instance.id != earlier)

        monkeypatch.setattr(VolumeClient, "inspect", inspect)
        done = site.synod("volume", "move", "earlier", "--to", site.other(home))
        assert done.code == 2 and f"{earlier[:8]} is of an earlier release" in done.err
    assert site.volumes()["earlier"]["state"] == "ok" and rows(site.data(home, "earlier")) == ["row"]


def test_an_agent_refuses_a_move_that_another_command_has_overtaken(
    site: Machines, monkeypatch: pytest.MonkeyPatch
) -> None:
    home = site.serve("overtaken")
    other, real = site.other(home), VolumeClient.copy

    async def late(*arguments: Any) -> None:
        await trio.to_thread.run_sync(finish_elsewhere)
        await real(*arguments)

    def finish_elsewhere() -> None:
        shutil.copytree(site.data(home, "overtaken"), site.data(other, "overtaken"))
        (site.data(other, "overtaken") / "newer").touch()
        with sync.connect(site.cluster.endpoints) as journal:
            moving = VolumeHome(name="overtaken", instance=home, moving_to=other)
            journal.put(keys.volume("default", "overtaken"), moving.pack())

    monkeypatch.setattr(VolumeClient, "copy", late)
    done = site.synod("volume", "move", "overtaken", "--to", other)
    assert done.code == 1 and "another command changed its record" in done.err
    assert (site.data(other, "overtaken") / "newer").exists()


def test_a_half_filled_volume_is_no_copy_and_its_mark_deletes_no_later_one(site: Machines) -> None:
    home = site.serve("half")
    other = site.other(home)
    mark = site.cluster.agent_folder(site.instances.index(other) + 1) / SEEDING / "half"
    mark.parent.mkdir(exist_ok=True)
    mark.touch()
    site.data(other, "half").mkdir(parents=True)
    assert "is unfinished" in site.synod("volume", "pin", "half", other).err
    site.must("volume", "move", "half", "--to", other)
    assert not mark.exists()
    until(lambda: rows(site.data(other, "half")) == ["row", "row"])


def test_a_move_overwrites_no_other_copy(site: Machines) -> None:
    other = site.other(site.serve("twice"))
    site.data(other, "twice").mkdir(parents=True)
    (site.data(other, "twice") / "rows").write_text("theirs")
    onto = site.synod("volume", "move", "twice", "--to", other)
    assert onto.code == 2 and "would be overwritten" in onto.err, onto
    assert rows(site.data(other, "twice")) == ["theirs"]


def test_a_project_is_not_moved_away_from_its_host_paths(site: Machines, tmp_path: Path) -> None:
    service = f"image: any, command: sleep 3600, volumes: ['{tmp_path}:{tmp_path}']"
    site.must("apply", "--processes", "-", stdin=f"name: bound\nservices: {{db: {{{service}}}}}")
    name = host_paths_name("bound")
    other = site.other(site.until_state(name, "ok")["instance"])
    refused = site.synod("volume", "move", name, "--to", other)
    assert refused.code == 2 and f"cannot copy: {tmp_path}." in refused.err, refused
    site.must("volume", "pin", name, other, "--empty")
    assert site.volumes()[name]["instance"] == other


def test_run_task_start_task_and_programs_obey(site: Machines) -> None:
    names = ("ran", "started", "filled", "typed")
    for name in names:
        site.define(name)
    ran = site.ecs.run_task(taskDefinition="ran", count=4)["tasks"]
    assert len(ran) == 4 and len({task["containerInstanceArn"] for task in ran}) == 1
    started = site.ecs.start_task(taskDefinition="started", containerInstances=site.instances)
    assert len(started["tasks"]) == 1 and [each["reason"] for each in started["failures"]] == ["VOLUME"]

    async def by_program() -> None:
        async with open_scheduler("mine", ",".join(site.cluster.endpoints)) as scheduler:
            async for _ in scheduler.changes():
                filled = scheduler.definition("filled")
                refusal = await scheduler.fill("0", filled, on=site.instances[0])
                if "/inventory/" in refusal:  # an agent has just reported the volumes of the tasks above
                    continue
                assert refusal == ""
                assert "does not have volume" in await scheduler.fill("1", filled, on=site.instances[1])
                break
        async with connect(site.cluster.endpoints) as journal, follow(journal) as feed:
            request = RunRequest(definition=scheduler.definition("typed"), count=4)
            await run_tasks(journal, feed, request, rng=random.Random(0), wall=time.time)

    trio.run(by_program)
    with sync.connect(site.cluster.endpoints) as journal:
        assert all(journal.get(keys.volume("default", name)) for name in names)
    home = site.until_state("typed", "ok")["instance"]
    until(lambda: len(rows(site.data(home, "typed"))) == 4)
    lone = site.synod("volume", "move", "typed", "--to", site.other(home))
    assert lone.code == 2 and "synod stop" in lone.err
    assert "in use by task" in site.synod("volume", "rm", "typed").err


def test_a_schedule_runs_its_tasks_at_the_home_of_their_volume(site: Machines) -> None:
    home = site.serve("timed")
    schedule_soon(site.synod, "--definition", "timed", "--count", "4")
    until(lambda: len(rows(site.data(home, "timed"))) == 5)
    tasks = site.ecs.describe_tasks(tasks=site.ecs.list_tasks(startedBy="schedule/timed")["taskArns"])[
        "tasks"
    ]
    assert len(tasks) == 4 and not site.data(site.other(home), "timed").exists()


def test_a_misspelt_name_gets_a_suggestion(site: Machines) -> None:
    site.serve("ledger")
    assert "has no volume 'legder': did you mean ledger?" in site.synod("volume", "rm", "legder").err


def test_an_agent_does_not_start_a_task_that_was_placed_away_from_its_volume(site: Machines) -> None:
    other = site.other(site.serve("astray"))
    with sync.connect(site.cluster.endpoints) as journal:  # as a scheduler of an earlier release does
        record = journal.get(keys.task_definition("astray:1"))
        assert record is not None
        task = task_of(TaskDefinition.unpack(record.value), created_at=0)
        journal.offer(offers.place("default", other, "astray", task, at=journal.revision()))

    def reason() -> str:
        return str(site.ecs.describe_tasks(tasks=["astray"])["tasks"][0].get("stoppedReason"))

    until(lambda: "volume astray: it is on instance" in reason())
    assert not site.data(other, "astray").exists()


@pytest.mark.parametrize("words", [("rm", "../x"), ("move", "nothing", "--to", "0"), ("pin", "", "0")])
def test_what_does_not_exist_is_named(site: Machines, words: tuple[str, ...]) -> None:
    done = site.synod("volume", *(site.instances[0] if word == "0" else word for word in words))
    assert done.code == 2 and "has no volume" in done.err


def test_a_lost_machine_is_not_claimed_to_be_cleaned(site: Machines, request: pytest.FixtureRequest) -> None:
    request.addfinalizer(lambda: (site.cluster.start(), site.cluster.wait_agents(120)))
    home = site.serve("lost")
    site.stop_service("lost")
    site.cluster.kill_agent(site.instances.index(home) + 1)
    assert site.synod("volume", "rm", "lost").code in (2, 3)
    site.until_state("lost", "unavailable")
    assert site.synod("volume", "move", "lost", "--to", site.other(home)).code == 3
    assert "not deleted" in site.must("volume", "rm", "lost", "--forget").out
    assert "lost" not in site.volumes("--all") and rows(site.data(home, "lost")) == ["row"]
