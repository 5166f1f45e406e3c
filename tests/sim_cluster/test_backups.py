"""Backups and restores through faults of the repository, the engine and the agent."""

from types import SimpleNamespace

import pytest
import trio

from agent.backups.restic import Locked
from agent.docker.api import DockerRefused
from agent.volumes.store import VolumeError
from cluster.storage import backups
from tests.sim_cluster.scenario import scenario

pytestmark = pytest.mark.slow


async def backed_up(cluster):
    """Return the engine of a volume that has changed since its only snapshot."""
    await cluster.create("db")
    engine = cluster.site.machines[0].engine
    engine.data["data"].rows += ["a", "b", "c"]
    await cluster.plan_backups()
    await cluster.until(lambda: cluster.site.repository.saved and cluster.running("db"))
    await trio.sleep(10)
    engine.data["data"].rows.append("later")
    return engine


def last_run(cluster):
    return backups.runs(cluster.site.feed.state, "default")[-1]


async def unreachable(*_):
    raise VolumeError("no route to the repository")


@pytest.mark.parametrize("fault", ["dead_agent", "power_cut", "dead_engine", "outage"])
def test_once_the_old_data_is_gone_a_restore_needs_no_repository_or_secret(fault):
    async def play(cluster):
        engine = await backed_up(cluster)
        old, site = engine.data["data"], cluster.site
        cluster.restores.begin()
        await cluster.until(lambda: engine.data.get("data") is not old)
        site.repository.read = site.repository.snapshots = unreachable
        await cluster.call(
            "DeleteSecret", "secretsmanager", SecretId="restic", ForceDeleteWithoutRecovery=True
        )
        async with cluster.fault(fault, site if fault == "outage" else site.machines[0]):
            await trio.sleep(20)
        await cluster.until(lambda: cluster.running("db") and list(engine.data) == ["data"], 200)
        assert (
            engine.data["data"].rows == ["a", "b", "c"]
            and engine.data["data"].labels.keys() == old.labels.keys()
        )

    scenario(machines=1)(play)()


@pytest.mark.parametrize("then", ["restored again", "unreadable", "no room", "started empty"])
def test_a_staged_snapshot_outlives_a_refused_copy_until_the_volume_is_whole(then):
    async def play(cluster):
        engine, site = await backed_up(cluster), cluster.site
        machine, add_row, labels = site.machines[0], engine.add_row, engine.data["data"].labels.keys()

        def refuse(container, row):
            if engine._require(container).volumes == ["data"]:
                raise DockerRefused(500, "input/output error")
            add_row(container, row)

        def unreadable(_container):
            raise DockerRefused(500, "input/output error")

        engine.add_row = refuse
        assert not await cluster.restores._restore(machine)
        async with cluster.fault("dead_agent", machine):
            pass
        await cluster.until(lambda: machine.takes_tasks)
        await trio.sleep(60)
        assert sorted(volume.rows for volume in engine.data.values()) == [[], ["a", "b", "c"]]
        engine.add_row = add_row
        if then == "started empty":
            [mark] = machine.folder.rglob("seeding/data")
            mark.unlink()
            await cluster.until(lambda: list(engine.data) == ["data"], 60)
            return
        if then == "restored again":
            site.repository.read = unreachable
        elif then == "unreadable":
            engine.archive = unreadable
        else:
            machine.room_to_restore = lambda: (0, 1 << 30)
            engine.add_row = lambda *row: (add_row if len(engine.data) == 1 else refuse)(*row)
        assert await cluster.restores._restore(machine)
        await cluster.until(lambda: cluster.running("db") and list(engine.data) == ["data"], 200)
        assert engine.data["data"].rows == ["a", "b", "c"] and engine.data["data"].labels.keys() == labels

    scenario(machines=1)(play)()


@scenario(machines=1)
async def test_a_restore_into_another_volume_keeps_its_labels_when_it_resumes_from_the_repository(cluster):
    engine, machine = await backed_up(cluster), cluster.site.machines[0]
    machine.room_to_restore, old = lambda: (100_000, 1 << 30), engine.data["data"]
    old.labels["owner"] = "trial"
    cluster.site.nursery.start_soon(cluster.restores._restore, machine, "original")
    await cluster.until(lambda: engine.data.get("data") is not old)
    async with cluster.fault("dead_agent", machine):
        pass
    await cluster.until(lambda: cluster.running("db"), 200)
    assert engine.data["data"].rows == ["a", "b", "c"] and engine.data["data"].labels["owner"] == "trial"


@scenario(machines=1)
async def test_a_compressing_disk_stages_a_snapshot_that_is_larger_than_its_free_room(cluster):
    await backed_up(cluster)
    cluster.site.patch.setattr("agent.backups.staging.spare_bytes", lambda *_: 1_000)
    cluster.site.patch.setattr("agent.backups.room._compresses", lambda _directory: True)
    assert await cluster.restores._restore(cluster.site.machines[0]) and not last_run(cluster).report.warning


@pytest.mark.parametrize("end", ["cannot unpack", "agent lost"])
def test_a_restore_that_fails_before_it_is_whole_costs_nothing_and_leaves_nothing(end):
    async def play(cluster):
        engine = await backed_up(cluster)
        machine, writers = cluster.site.machines[0], cluster.running("db")
        cluster.site.nursery.start_soon(cluster.restores._restore, machine)
        await cluster.until(lambda: len(engine.data) == 2)
        if end == "cannot unpack":
            engine.stuck_calls = {"add_row"}
        else:
            async with cluster.fault("dead_agent", machine):
                await cluster.until(lambda: last_run(cluster).run.error)
        await cluster.until(lambda: list(engine.data) == ["data"], 100)
        assert "later" in engine.data["data"].rows and cluster.running("db") == writers

    scenario(machines=1)(play)()


@pytest.mark.parametrize(("free", "outcome"), [(100_000, "no room for two copies"), (1_000, "has room for")])
def test_a_small_disk_restores_in_place_unless_even_that_cannot_fit(free, outcome):
    async def play(cluster):
        engine, machine = await backed_up(cluster), cluster.site.machines[0]
        machine.room_to_restore = lambda: (free, 1 << 30)
        cluster.site.patch.setattr("agent.backups.room._tree_bytes", lambda _directory: 0)
        is_restored = await cluster.restores._restore(machine)
        report = last_run(cluster).report
        assert outcome in (report.warning if is_restored else report.error)
        assert is_restored == ("later" not in engine.data["data"].rows) == (free > 1_000)

    scenario(machines=1)(play)()


@scenario(machines=1)
async def test_a_restore_works_although_the_command_and_the_agent_know_other_members(cluster):
    await backed_up(cluster)
    journal = cluster.restores._journal
    cluster.restores._journal = SimpleNamespace(offer=journal.offer, history=f"{journal.history},9.0000000a")
    assert await cluster.restores._restore(cluster.site.machines[0])


@pytest.mark.parametrize("is_restarted", [False, True])
def test_pruning_waits_for_another_machines_backup(is_restarted):
    async def play(cluster):
        await backed_up(cluster)
        repository, refusals = cluster.site.repository, []

        async def locked(snapshots, forget=repository.forget):
            if len(refusals) == 5:
                return await forget(snapshots)
            refusals.append(trio.current_time())
            raise Locked("already locked")

        repository.forget, repository.unlock = locked, trio.lowlevel.checkpoint
        await cluster.until(lambda: len(refusals) == 5 and last_run(cluster).is_busy, 1_900)
        assert cluster.running("db") and last_run(cluster).is_pruning and refusals[-1] < refusals[0] + 60
        if is_restarted:
            async with cluster.fault("dead_agent", cluster.site.machines[0]):
                pass
        await cluster.until(lambda: not last_run(cluster).is_busy, 60)
        assert not last_run(cluster).run.error and len(await repository.snapshots()) == 2 + is_restarted

    scenario(machines=1)(play)()
