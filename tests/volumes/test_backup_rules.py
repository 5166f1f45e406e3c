"""What is decided about backups: when they start, what stops, what is kept, and who may do what."""

import io
import json
import random
import tarfile
from dataclasses import replace
from functools import partial
from types import SimpleNamespace

import pytest
import trio

from agent.backups.restic import Restic, variables_of
from agent.volumes import archive
from agent.volumes.store import VolumeError
from cluster import keys
from cluster.controller import Context
from cluster.keys import Kind
from cluster.records import (
    Alive,
    Away,
    Capacity,
    Cluster,
    ConstraintType,
    ContainerDefinition,
    ContainerInstance,
    Deployment,
    DesiredStatus,
    DockerVolume,
    InstanceStatus,
    LastStatus,
    MountPoint,
    PlacementConstraint,
    Service,
    TaskDefinition,
    TaskStatus,
    Volume,
    VolumeCopy,
    VolumeHome,
    VolumeInventory,
    resources,
    task_of,
)
from cluster.records.backups import (
    Action,
    BackupPlan,
    BackupReport,
    BackupRun,
    RepositoryCheck,
    Snapshot,
    Step,
)
from cluster.records.instances import VersionInfo
from cluster.records.pins import Pinned
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets.access import why_not
from cluster.state import ClusterState
from cluster.status.volume_backups import LATE_S, trouble
from cluster.status.volume_rows import volume_rows
from cluster.storage import backups
from cluster.storage.volumes import locate
from journal.offers import Adjust, Put
from schedulers.schedule.backups import ANSWER_S, RETRY_S, BackupController
from synod.admin.volumes import VolumeRefused, Volumes
from synod.commands.backups import _changed, _hint, backup_rows
from tests.agent.world import CLUSTER
from tests.support.api.tenants import Refused, shared_cluster

DAY = 86_400
PLAN = BackupPlan(volume="data", repository="/r", secret="restic", series="ours")
MACHINE = ContainerInstance(registered_resources=resources(1000, 1000))
RELEASE = Deployment(id="ecs-svc/1", task_definition="db:1", created_at=0)
SERVICE = Service(service_name="db", task_definition="db:1", desired_count=1, deployments=(RELEASE,))


def definition(family, *, read_only=False, pinned="true"):
    mount = MountPoint(source_volume="data", container_path="/d", read_only=read_only)
    docker = DockerVolume(scope="shared", autoprovision=True, labels={"io.synod.pinned": pinned})
    return TaskDefinition(
        family=family,
        revision=1,
        memory=1,
        container_definitions=(ContainerDefinition(name=family, mount_points=(mount,)),),
        volumes=(Volume(name="data", docker_volume_configuration=docker),),
    )


def task(name, **how):
    defined = definition(name, **how)
    return {
        keys.task_definition(defined.name): defined,
        keys.service("c", name): replace(SERVICE, service_name=name),
        keys.task("c", "a", name): task_of(
            defined, created_at=0, group=f"service:{name}", started_by=RELEASE.id
        ),
        keys.status("c", "a", name): TaskStatus(last_status=LastStatus.RUNNING, started_at=0),
    }


class World:
    """The volume ``data`` on instance ``a``, with a writer; and the instance ``b``."""

    def __init__(self, plan=PLAN):
        self.rng = random.Random(0)
        self.records = {
            keys.cluster("c"): Cluster(cluster_name="c"),
            **{keys.instance("c", name): MACHINE for name in "ab"},
            **{keys.capacity("c", name): Capacity(cpu=1000, memory=999) for name in "ab"},
            **{keys.alive("c", name): Alive(incarnation="x") for name in "ab"},
            keys.inventory("c", "a"): VolumeInventory(store="a", volumes={"data": VolumeCopy(id="one")}),
            keys.volume("c", "data"): VolumeHome(name="data", instance="a"),
            keys.backup_plan("c", "data"): plan,
            **task("db"),
        }

    @property
    def state(self):
        state = ClusterState()
        state.load([(key, it.pack(), 1) for key, it in self.records.items() if it is not None], 1)
        assert not state.invalid
        return state

    @property
    def runs(self):
        return backups.runs(self.state, "c")

    def step(self, now):
        for offer in BackupController().reconcile(Context(self.state, now, self.rng), ("c",)).parts.values():
            for change in (change for change in offer.mutations if not isinstance(change, Adjust)):
                is_put = isinstance(change, Put)
                self.records[change.key] = (
                    keys.parse(change.key).kind.record.unpack(change.value) if is_put else None
                )
        return [view for view in self.runs if view.is_busy]

    def report(self, now, step=Step.DONE, **fields):
        [view] = (view for view in self.runs if view.is_busy)
        self.records[Kind.BACKUP_REPORT.key("c", view.instance, view.id)] = BackupReport(step=step, **fields)
        self.step(now)
        return backups.run_of(self.state, "c", view.instance, view.id).run

    def trouble(self, now):
        return trouble(self.state, "c", self.records[keys.backup_plan("c", "data")], self.runs, now)

    def stopping(self):
        return [view.id for view in self.state.tasks("c") if view.desired_status is DesiredStatus.STOPPED]


def test_a_backup_runs_once_when_it_is_due_and_only_the_first_may_create_the_repository():
    world = World()
    assert world.step(10)[0].run.may_create and len(world.step(11)) == 1
    world.report(12)
    assert not world.step(DAY - 1)
    [late] = world.step(3 * DAY + 5)
    assert not late.run.may_create
    world.report(3 * DAY + 6)
    assert not world.step(3 * DAY + 7) and len(world.runs) == 1


def test_a_backup_that_outlasts_its_interval_is_not_followed_by_another_at_once():
    world = World(replace(PLAN, schedule="rate(5 minutes)"))
    world.step(0)
    world.report(360)
    assert not world.step(361) and world.step(600)


def test_an_agent_that_lists_snapshots_does_not_become_the_home():
    world = World()
    world.records |= {
        keys.alive("c", "a"): None,
        keys.inventory("c", "b"): VolumeInventory(store="b", volumes={"data": VolumeCopy(id="two")}),
        Kind.BACKUP_RUN.key("c", "b", "r"): BackupRun(action=Action.LIST, plan=PLAN, created_at=0),
        Kind.BACKUP_REPORT.key("c", "b", "r"): BackupReport(step=Step.DONE, copy="two"),
    }
    world.step(1)
    assert world.state.volume("c", "data").record.instance == "a"


def test_two_volumes_do_not_create_one_repository_at_once():
    world = World()
    first = BackupRun(action=Action.BACKUP, plan=replace(PLAN, volume="other"), created_at=0, may_create=True)
    world.records[Kind.BACKUP_RUN.key("c", "b", "first")] = first
    assert len(world.step(1)) == 1


def test_a_failure_is_an_alarm_and_is_retried_twice_unless_it_cost_an_outage():
    world, now = World(), 0
    for _ in range(3):
        assert world.step(now)
        world.report(now, error="no route")
        assert world.trouble(now).endswith("failed: no route") and not world.step(now + RETRY_S - 1)
        now += RETRY_S
    assert not world.step(DAY - 1) and world.step(DAY)
    world.report(DAY, Step.HOLDING)
    world.report(DAY, error="it hangs")
    assert not world.step(2 * DAY - 1) and world.step(2 * DAY)
    assert world.trouble(2 * DAY)
    world.report(2 * DAY)
    assert not world.trouble(2 * DAY)


def test_a_backup_that_nobody_starts_or_ends_is_missed():
    world = World()
    assert not world.trouble(LATE_S - 1) and "missed: no scheduler" in world.trouble(LATE_S)
    world.step(0)
    assert not world.trouble(LATE_S + 1) and "missed" in world.trouble(LATE_S + PLAN.time_limit_s)
    world.step(ANSWER_S + 1)
    assert "did not begin" in world.trouble(ANSWER_S + 1)


def test_a_run_on_a_lost_machine_ends():
    world = World()
    world.step(0)
    world.records |= {keys.alive("c", "a"): None, keys.away("c", "a"): Away(since=0)}
    assert world.report(ANSWER_S, Step.SAVING).ended_at is None
    assert "not connected" in world.report(ANSWER_S + 1, Step.SAVING).error


NO_WAY_BACK = {
    "is not ACTIVE": {keys.instance("c", "a"): replace(MACHINE, status=InstanceStatus.DRAINING)},
    "being deployed": {
        keys.service("c", "db"): replace(SERVICE, deployments=(RELEASE, replace(RELEASE, id="2")))
    },
    "no service would": {keys.service("c", "db"): None},
    "without pinning": task("loose", pinned="false"),
}
NO_DATA = {
    "not connected": {keys.alive("c", "a"): None},
    "vanished": {keys.inventory("c", "a"): VolumeInventory(volumes={"data": VolumeCopy(missing=True)})},
    "no data": {keys.inventory("c", "a"): VolumeInventory()},
}


@pytest.mark.parametrize("why", [*NO_WAY_BACK, *NO_DATA])
def test_a_backup_that_cannot_start_is_missed_with_the_reason(why):
    world = World()
    world.records |= (NO_WAY_BACK | NO_DATA)[why]
    assert not world.step(0) and why in world.trouble(LATE_S)


@pytest.mark.parametrize("why", NO_WAY_BACK)
def test_no_writer_is_stopped_that_might_not_come_back(why):
    world = World()
    world.step(0)
    world.records |= NO_WAY_BACK[why]
    assert why in world.report(1, Step.HOLDING).error and not world.stopping()


def test_no_writer_is_stopped_whose_machine_no_longer_meets_its_constraints():
    world, constraint = (
        World(),
        PlacementConstraint(type=ConstraintType.MEMBER_OF, expression="attribute:disk == ssd"),
    )
    world.records[keys.service("c", "db")] = replace(SERVICE, placement_constraints=(constraint,))
    world.step(0)
    assert "db would not start again" in world.report(1, Step.HOLDING).error and not world.stopping()


def test_the_task_of_an_exclusive_volume_is_not_in_its_own_successors_way():
    world = World()
    world.records |= task("db", pinned="exclusive")
    world.step(0)
    assert world.report(1, Step.HOLDING).stopped == ("db",)


def test_only_writers_are_stopped_and_not_their_successors():
    world = World()
    world.records |= task("web", read_only=True)
    world.step(0)
    assert not world.stopping() and world.report(1, Step.HOLDING).stopped == ("db",)
    world.records |= task("successor")
    world.step(2)
    assert world.stopping() == ["db"]


def test_a_dump_runs_in_the_one_writer_or_where_it_is_told():
    world = World(replace(PLAN, dump=("dump",)))
    world.records |= task("web", read_only=True)
    assert backups.workplace(world.state, "c", PLAN, "a") == ("db", "db")
    world.records |= task("worker")
    assert not world.step(0) and "db or worker: use --container" in world.trouble(LATE_S)
    assert backups.workplace(world.state, "c", replace(PLAN, container="web"), "a") == ("web", "web")


@pytest.mark.parametrize(
    ("is_back", "copy", "error"), [(False, "two", ""), (True, "two", "is back"), (False, "other", "removed")]
)
def test_a_restored_copy_becomes_the_volume_unless_its_home_is_back(is_back, copy, error):
    world = World()
    world.records |= {
        keys.alive("c", "a"): Alive(incarnation="y") if is_back else None,
        keys.inventory("c", "b"): VolumeInventory(store="b", volumes={"data": VolumeCopy(id=copy)}),
        Kind.BACKUP_RUN.key("c", "b", "r"): BackupRun(action=Action.RESTORE, plan=PLAN, created_at=0),
    }
    assert error in world.report(1, copy="two").error
    home = world.state.volume("c", "data").record.instance
    assert (home, world.stopping()) == (("a", []) if error else ("b", ["db"]))


def test_a_shrunken_backup_is_an_alarm_until_the_next_one_and_is_not_retried():
    world, hollow = World(), Snapshot(id="1", created_at=0, size=20, baseline=4096)
    world.step(0)
    world.report(1, snapshots=(hollow,), dump_errors="no such table")
    assert "shrank from 4.0 KiB to 20 B (the dump command printed: no such table)" in world.trouble(2)
    assert not world.step(DAY - 1) and world.step(DAY) and world.trouble(DAY)
    world.report(DAY, snapshots=(replace(hollow, size=2048),))
    assert not world.trouble(DAY)


def test_a_backup_keeps_its_plans_periods():
    plan = replace(PLAN, keep_monthly=3)
    assert World(plan).step(0)[0].run.plan == plan


@pytest.mark.parametrize("operation", ["BackUpVolume", "RestoreVolume"])
async def test_an_agent_older_than_1_1_0_is_given_no_run(tmp_path, autojump_clock, operation):
    version = SecretVersion(id="v", stages=("AWSCURRENT",), created_at=0)
    async with shared_cluster(tmp_path, schedulers=0, teams=(), agents="a") as cluster:
        await cluster.app.api.live.latest()
        [home] = (view.id for view in cluster.state.instances(CLUSTER))
        registration = cluster.state.instance(CLUSTER, home).record
        of_1_0_0 = replace(registration, host="m1", version_info=VersionInfo(agent_version="1.0.0"))
        for key, record in {
            keys.instance(CLUSTER, home): of_1_0_0,
            keys.inventory(CLUSTER, home): VolumeInventory(store="a", volumes={"data": VolumeCopy(id="one")}),
            keys.volume(CLUSTER, "data"): VolumeHome(name="data", instance=home),
            keys.backup_plan(CLUSTER, "data"): PLAN,
            keys.secret("restic"): StoredSecret(name="restic", versions=(version,)),
        }.items():
            await cluster.here.journal.put(key, record.pack())
        with pytest.raises(Refused, match=r"on m1 is older than 1\.1\.0"):
            await cluster.command("admin", operation, name="data")


def test_damage_is_an_alarm_at_once_and_is_passed_to_the_next_backup():
    world, check = World(), RepositoryCheck(damage="pack 12: does not exist")
    world.step(0)
    world.report(1, check=check)
    assert check.damage in world.trouble(2) and world.step(DAY)[0].run.last_check == check


def test_a_backup_with_a_future_date_is_an_alarm_until_the_next():
    world = World()
    world.step(365 * DAY)
    run = world.report(365 * DAY)
    assert "dated in the future" in world.trouble(DAY)
    records = [(key, record.pack(), 1) for key, record in world.records.items()]
    later = Kind.BACKUP_RUN.key("c", "a", "later"), replace(run, created_at=DAY, ended_at=DAY).pack(), 2
    (state := ClusterState()).load([*records, later], 2)
    assert not trouble(state, "c", PLAN, backups.runs(state, "c"), DAY)


def test_a_plan_with_a_future_date_is_an_alarm_until_a_backup_by_command():
    plan = replace(PLAN, changed_at=365 * DAY)
    assert "dated in the future" in World(plan).trouble(DAY)
    assert World(_changed(plan, {}, DAY)).step(DAY)
    assert _changed(plan, {}, 366 * DAY) == plan


def test_a_repository_that_was_not_checked_is_shown_without_an_alarm():
    world = World()
    world.step(0)
    world.report(1, check=RepositoryCheck(is_skipped=True))
    [row] = backup_rows(world.state, "c", 2)
    assert row["state"] == "ok" and "was not checked" in row["reason"]


def test_a_third_failed_prune_in_a_row_is_an_alarm_until_one_succeeds():
    world, states = World(), []
    for day, warning in enumerate(["locked", "locked", "", "denied", "denied", "denied", "denied", ""]):
        world.step(day * DAY)
        world.report(day * DAY, warning=warning)
        [row] = backup_rows(world.state, "c", day * DAY)
        assert row["reason"].endswith(warning)
        states.append(row["state"])
    assert states == ["ok"] * 5 + ["alarm"] * 2 + ["ok"]


@pytest.mark.parametrize("action", Action)
def test_only_a_failed_restore_is_told_to_restore_again(action):
    world = World()
    world.records |= {
        keys.inventory("c", "a"): VolumeInventory(store="a", partial=("data",)),
        Kind.BACKUP_RUN.key("c", "a", "r"): BackupRun(action=action, plan=PLAN, created_at=0, error="failed"),
    }
    assert ("restore it again" in _hint(world.state, world.runs[0])) == (action is Action.RESTORE)


@pytest.mark.parametrize(("schedule", "wait_s"), [("@daily", 3_600), ("rate(5 minutes)", 150)])
def test_waiting_for_a_lock_does_not_cost_the_next_backup(schedule, wait_s):
    assert World(replace(PLAN, schedule=schedule)).step(0)[0].run.lock_wait_s == wait_s


def test_a_new_volume_is_not_started_empty_during_its_restore_or_after_that_has_failed():
    world, run = World(), BackupRun(action=Action.RESTORE, plan=replace(PLAN, volume="new"), created_at=0)
    world.records |= {Kind.BACKUP_RUN.key("c", "b", "r"): run, keys.backup_plan("c", "data"): None}
    for step in (Step.HOLDING, Step.DONE):
        world.report(1, step, error="no route")
        assert "is being restored" in locate(world.state, "c", Pinned(name="new")).problem


def test_an_agent_opens_the_repositorys_secret_only_during_a_run_of_its_own():
    version = SecretVersion(id="v", stages=("AWSCURRENT",), created_at=0)
    run, key = BackupRun(action=Action.LIST, plan=PLAN, created_at=0), Kind.BACKUP_RUN.key("c", "a", "r")
    records = {keys.secret(it): StoredSecret(name=it, versions=(version,)).pack() for it in ("restic", "db")}

    def may(instance, secret, run):
        return not why_not(
            instance, keys.sealed(keys.secret(secret), "v"), key, {**records, key: run.pack()}.get
        )

    assert may("a", "restic", run)
    assert not (
        may("b", "restic", run) or may("a", "db", run) or may("a", "restic", replace(run, ended_at=0.0))
    )


@pytest.mark.parametrize(
    "more",
    [
        {"RESTIC_PASSWORD_COMMAND": "hunter2"},
        {"AWS_CONFIG_FILE": "hunter2"},
        {"GOOGLE_APPLICATION_CREDENTIALS": "/hunter2"},
        {"GOOGLE_APPLICATION_CREDENTIALS": {"type": "external_account"}},
        {"AWS_ACCESS_KEY_ID": ["hunter2"]},
        {"RESTIC_PASSWORD": ""},
    ],
)
def test_a_secret_names_no_file_or_program_and_is_not_shown(more):
    with pytest.raises(VolumeError, match=next(iter(more))) as refused:
        variables_of(json.dumps({"RESTIC_PASSWORD": "hunter2", **more}), "s")
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize(
    "url",
    ["rest:https://me:se/cret@host/", "rclone::s3,key=secret:b", "sftp:-oProxyCommand=x:/r", "--help", "r"],
)
def test_a_repository_has_no_password_or_option(url):
    assert replace(PLAN, repository=url).problem()


async def test_a_missing_restic_is_named(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(VolumeError, match="apt-get install restic"):
        await Restic("c", PLAN, {}, tmp_path).snapshots()


async def test_a_tenant_reaches_no_repository(tmp_path, autojump_clock):
    async with shared_cluster(tmp_path) as it:
        for operation in ("BackUpVolume", "RestoreVolume", "FindSnapshots", "StopBackups"):
            with pytest.raises(Refused, match="is not authorized"):
                await it.command("data", operation, name="data-x")


@pytest.mark.parametrize(
    "names",
    [
        ["../up"],
        ["/etc"],
        ["twice", "./twice"],
        ["file", "file/below"],
        ["sda"],
        ["a/b", "a"],
        ["a", "a/x/y"],
        ["link"],
        ["cut"],
        ["two"],
    ],
)
async def test_a_dump_that_could_not_be_restored_is_no_backup(names):
    file = io.BytesIO()
    with tarfile.open(fileobj=file, mode="w") as tar:
        for name in names:
            member = tarfile.TarInfo(name)
            member.type = {"sda": tarfile.BLKTYPE, "link": tarfile.LNKTYPE}.get(name, tarfile.REGTYPE)
            member.linkname = "absent" if member.islnk() else ""
            tar.addfile(member)
    dump = {"cut": file.getvalue()[:512], "two": file.getvalue() * 2}.get(names[0], file.getvalue())

    async def discard(_piece):
        pass

    with pytest.raises(archive.Damaged):
        await archive.piped(lambda send: send(dump), partial(archive.put_below, tarfile.TarInfo(), discard))


def test_two_volumes_of_a_service_are_not_started_empty_on_different_instances():
    world, writer = World(), definition("db")
    volumes = (*writer.volumes, replace(writer.volumes[0], name="logs"))
    world.records[keys.task_definition("db:1")] = replace(writer, volumes=volumes)

    def pin_logs(instance):
        commands = Volumes(None, SimpleNamespace(state=world.state), "c", None, print)
        commands._require_together("logs", world.state.instance("c", instance))

    pin_logs("a")
    with pytest.raises(VolumeRefused, match="db also mounts data, which is on instance a"):
        pin_logs("b")
    world.records[keys.alive("c", "a")] = None
    pin_logs("b")


@pytest.mark.parametrize("status", [InstanceStatus.ACTIVE, InstanceStatus.INACTIVE])
def test_an_unused_copy_is_mentioned_while_it_could_be_deleted(status):
    world = World()
    world.records |= {
        keys.instance("c", "b"): replace(MACHINE, status=status),
        keys.inventory("c", "b"): VolumeInventory(store="b", volumes={"data": VolumeCopy(id="two")}),
    }
    [row] = volume_rows(world.state, "c")
    assert "rm data --on b`" in row.reason if status is InstanceStatus.ACTIVE else not row.reason


@pytest.mark.parametrize(("is_cleared", "step"), [(True, Step.FILLING), (False, Step.LOADING)])
async def test_a_restore_that_is_writing_is_not_cancelled_by_another(tmp_path, is_cleared, step):
    async with shared_cluster(tmp_path, schedulers=0, teams=(), agents="a") as cluster:
        await cluster.app.api.live.latest()
        [home] = (view.id for view in cluster.state.instances(CLUSTER))
        run = BackupRun(action=Action.RESTORE, plan=PLAN, created_at=0, is_cleared=is_cleared)
        for key, record in {
            keys.backup_plan(CLUSTER, "data"): PLAN,
            Kind.BACKUP_REPORT.key(CLUSTER, home, "first"): BackupReport(step=step),
            Kind.BACKUP_RUN.key(CLUSTER, home, "first"): run,
        }.items():
            await cluster.here.journal.put(key, record.pack())
        with trio.fail_after(30), pytest.raises(Refused, match="another restore is writing"):
            await cluster.command("admin", "RestoreVolume", name="data", snapshot="deadbeef", overwrite=True)
