"""No release starts before its command has succeeded on the service's data. On virtual time."""

from functools import partial

import pytest
import trio

from cluster.containers.runtimes import CONTAINER, DOCKER, RUNTIME, RUNTIME_LABEL
from cluster.fit.demands import BORROWED_VOLUMES
from cluster.records.services import Condition
from tests.support.api.project_site import SETTLED_S, site
from tests.support.api.projects import member
from tests.support.api.tenants import KINDS, Refused

pytestmark = pytest.mark.slow
IN_DOCKER = {"dockerLabels": {RUNTIME_LABEL: CONTAINER}}


def migrated(release, before=("migrate",), **options):
    plain = member("web", environment=[{"name": "RELEASE", "value": release}], **options)
    return lambda project: plain(project) | {"before": before}


def worker(release):
    variables = [{"name": "RELEASE", "value": release}]
    return member("worker", command=["work"], environment=variables, after={"web": Condition.STARTED})


def running(shop):
    """Return the command and the release of each task."""
    records = (shop.shared.state.definition(task.task.task_definition).record for task in shop.running())
    containers = (record.container_definitions[0] for record in records)
    return sorted(f"{container.command[0]} {container.environment[0].value}" for container in containers)


async def end_command(shop, code):
    await trio.sleep(SETTLED_S)
    [task] = (task for task in shop.running() if task.task.job)
    shop.runtimes[task.instance].finish(task.id, "web", exit_code=code)
    await trio.sleep(SETTLED_S)


async def update(shop, way, revision):
    if way == "ECS":
        await shop.aws("admin", "UpdateService", service="shop-web", taskDefinition=f"shop-web:{revision}")
    else:
        await shop.command("admin", "RollBackService", name="shop-web", to=f"shop-web:{revision}")
    await trio.sleep(SETTLED_S)


@pytest.mark.parametrize("way", ["ECS", "rollback"])
@pytest.mark.parametrize("asked_by", ["label", "option"])
async def test_a_release_whose_command_failed_does_not_start_by_another_way(
    tmp_path, autojump_clock, way, asked_by
):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ()))
        if asked_by == "label":
            await shop.apply(migrated("2"))
        else:
            edits = {"environment": {"RELEASE": "2"}}
            await shop.command("admin", "EditService", name="shop-web", edits=edits, before=["migrate"])
        await end_command(shop, 1)
        await update(shop, way, 2)
        assert running(shop) == ["migrate 2", "x 1"]
        await end_command(shop, 0)
        assert running(shop) == ["x 2"]
        await update(shop, "rollback", 1)
        assert running(shop) == ["x 1"]


@pytest.mark.parametrize("way", ["ECS", "rollback", "options"])
async def test_a_change_by_hand_runs_the_files_command_with_its_variables(tmp_path, autojump_clock, way):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1"))
        await end_command(shop, 0)
        if way == "options":
            await shop.command(
                "admin", "EditService", name="shop-web", edits={"environment": {"RELEASE": "2"}}
            )
            await trio.sleep(SETTLED_S)
        else:
            await shop.aws("admin", "RegisterTaskDefinition", **migrated("2")("shop")["definition"])
            await update(shop, way, 2)
        assert running(shop) == ["migrate 2", "x 1"]


async def test_a_pending_command_gets_new_variables_though_it_replaced_a_script(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", (), entryPoint=["sh", "-c", "serve"]))
        edit = partial(shop.command, "admin", "EditService", name="shop-web")
        await edit(edits={"environment": {"RELEASE": "2"}}, before=["migrate"])
        await trio.sleep(SETTLED_S)
        await edit(edits={"environment": {"RELEASE": "3"}})
        await end_command(shop, 0)
        assert running(shop) == ["migrate 3", "x 1"]


async def test_a_new_or_changed_command_runs_though_nothing_else_changes(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ()))
        for command in ("first", "second"):
            await shop.apply(migrated("1", [command]))
            assert running(shop) == [f"{command} 1", "x 1"]
            await end_command(shop, 0)
        assert await shop.apply(migrated("1", ["second"])) == {}
        with pytest.raises(Refused, match="without a shell"):
            await shop.apply(migrated("2", ["first", "&&", "second"]))


async def test_quoted_operators_are_data_now_and_in_later_updates(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ["mysql", "--execute=COMMIT;", "app", "|"]))
        await end_command(shop, 0)
        await shop.command("admin", "EditService", name="shop-web", force=True)
        await trio.sleep(SETTLED_S)
        assert running(shop) == ["mysql 1", "x 1"]


async def test_a_project_is_not_rolled_back_past_a_command_that_never_succeeded(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1"))
        await end_command(shop, 1)
        await shop.apply(migrated("2"))
        await end_command(shop, 1)
        with pytest.raises(Refused, match="no earlier release"):
            await shop.command("admin", "RollBackProject", name="shop")


async def test_a_command_that_borrows_volumes_waits_for_an_agent_that_lends_them(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.start("foreign", **{RUNTIME: DOCKER})
        await shop.apply(migrated("1", **IN_DOCKER), name="data-shop", by="data")
        assert not shop.running()
        await shop.start("d", **{RUNTIME: DOCKER, BORROWED_VOLUMES.attribute: ""})
        await trio.sleep(SETTLED_S)
        [job] = shop.running()
        assert (job.instance, job.task.confined, job.task.borrows_from) == ("i-d", True, "data-shop")


async def test_both_transports_say_that_replicas_do_not_share_an_images_volume(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.start("d", **{RUNTIME: DOCKER})
        await shop.apply(migrated("1", count=2, **IN_DOCKER))
        assert "gets an empty one" in str(shop.said["notes"])
        await shop.command("admin", "EditService", name="shop-web", force=True, before=["other"])
        assert "gets an empty one" in str(shop.shared.notes)


async def test_a_new_command_that_failed_runs_again_with_the_same_file(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ()))
        for code in (1, 0):
            await shop.apply(migrated("1"))
            assert running(shop) == ["migrate 1", "x 1"]
            await end_command(shop, code)
        assert (await shop.row())["state"] == "up"
        assert await shop.apply(migrated("1")) == {}


@pytest.mark.parametrize(("release", "has_failed"), [("1", True), ("2", True), ("2", False)])
async def test_taking_back_a_release_that_never_started_restarts_nothing(
    tmp_path, autojump_clock, release, has_failed
):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ()), worker("1"))
        tasks = {task.id for task in shop.running()}
        await shop.apply(migrated(release), worker(release))
        if has_failed:
            await end_command(shop, 1)
        await shop.command("admin", "RollBackProject", name="shop")
        await trio.sleep(SETTLED_S)
        assert {task.id for task in shop.running() if not task.task.job} == tasks
        assert (await shop.row())["state"] == "up"
        await shop.apply(migrated("2"), worker("2"))
        assert "migrate 2" in running(shop) or not has_failed
        assert not {"x 2", "work 2"} & {*running(shop)}


@pytest.mark.parametrize("way", ["no replicas", "restart", "rollback"])
async def test_a_dependent_service_starts_only_after_the_command(tmp_path, autojump_clock, way):
    async with site(tmp_path, KINDS) as shop:
        release = migrated("2", count=0 if way == "no replicas" else 1), worker("2")
        await shop.apply(migrated("1", ()), worker("1"))
        await shop.apply(*release)
        if way == "rollback":
            await update(shop, way, 1)
        await end_command(shop, 1)
        if way == "restart":
            await shop.aws("admin", "UpdateService", service="shop-web", forceNewDeployment=True)
            await trio.sleep(SETTLED_S)
        assert "work 1" in running(shop) and "work 2" not in running(shop)
        await shop.apply(*release)
        assert "work 2" not in running(shop)
        await end_command(shop, 0)
        assert "work 2" in running(shop)


async def test_a_rollback_to_a_forgotten_release_that_never_ran_runs_the_command(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ()))
        await shop.aws("admin", "RegisterTaskDefinition", **migrated("2")("shop")["definition"])
        await shop.apply(migrated("3"))
        await update(shop, "rollback", 2)
        await end_command(shop, 1)
        assert running(shop) == ["migrate 2", "x 1"]


async def test_a_dependent_service_rolls_back_to_a_release_that_has_run(tmp_path, autojump_clock):
    async with site(tmp_path, KINDS) as shop:
        await shop.apply(migrated("1", ()), worker("1"))
        await shop.apply(migrated("2"), worker("1"))
        await update(shop, "rollback", 1)
        await end_command(shop, 1)
        await shop.aws("admin", "RegisterTaskDefinition", **worker("2")("shop")["definition"])
        for revision in (2, 1):
            await shop.aws(
                "admin", "UpdateService", service="shop-worker", taskDefinition=f"shop-worker:{revision}"
            )
            await trio.sleep(SETTLED_S)
            assert running(shop) == [f"work {revision}", "x 1"]
