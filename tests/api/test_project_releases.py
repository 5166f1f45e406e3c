"""A project's numbered releases, and rolling back among them. On virtual time."""

from dataclasses import replace

import pytest
import trio

from cluster.deployments.projects import projects_of
from cluster.keys import Kind
from cluster.network.https import secured_routes
from synod.apply.history import RELEASES_MAX
from synod.commands import https_routes
from tests.agent.world import CLUSTER
from tests.support.api.project_site import SETTLED_S, site
from tests.support.api.projects import member
from tests.support.api.tenants import Refused

pytestmark = pytest.mark.slow


async def release(shop, *commands, **options):
    for command in commands:
        await shop.apply(member("web", command=[command], **options))


async def roll_back(shop, **params):
    """Return the release's number, and the command that runs then."""
    result = await shop.command("admin", "RollBackProject", name="shop", **params)
    await trio.sleep(SETTLED_S)
    [task] = shop.running("shop-web")
    [container] = shop.shared.state.definition(task.task.task_definition).record.container_definitions
    return result["release"], container.command[0]


async def listed(shop):
    return " ".join(f"{row['release']}{row['state'][:4]}" for row in (await shop.row())["releases"])


def labelled(name, host):
    plain = member(name, portMappings=[{"containerPort": 80}])
    return lambda project: plain(project) | {"https": host}


def record_of(shop):
    return projects_of(shop.shared.state, CLUSTER)["shop"].record


async def test_a_second_rollback_goes_further_back_and_to_goes_anywhere(tmp_path, autojump_clock):
    async with site(tmp_path) as shop:
        await release(shop, *"abcc")
        assert await listed(shop) == "3pres 2prev 1"
        assert await roll_back(shop) == (2, "b")
        assert await roll_back(shop, dry_run=True) == (1, "b")
        assert await roll_back(shop) == (1, "a")
        with pytest.raises(Refused, match="no earlier release"):
            await roll_back(shop)
        with pytest.raises(Refused, match="has no release 4"):
            await roll_back(shop, to=4)
        assert await roll_back(shop, to=3) == (3, "c")
        assert await roll_back(shop, to=2) == await roll_back(shop, to=2) == (2, "b")
        await release(shop, "d")
        assert await listed(shop) == "4pres 3 2prev 1"
        assert await roll_back(shop) == (2, "b")


async def test_a_release_that_never_worked_is_not_listed(tmp_path, autojump_clock):
    nowhere = {"placementConstraints": [{"type": "memberOf", "expression": "attribute:rack == x"}]}
    async with site(tmp_path) as shop:
        await release(shop, "a")
        await release(shop, "b", more=nowhere)
        assert await listed(shop) == "2unpr 1prev"
        assert await roll_back(shop) == (1, "a")
        await release(shop, "c", more=nowhere)
        await release(shop, "d")
        assert await listed(shop) == "4pres 1prev"
    async with site(tmp_path / "first") as shop:
        await release(shop, "a", more=nowhere)
        await release(shop, "b")
        assert await listed(shop) == "2pres"


async def test_a_release_that_was_rolled_back_is_listed_as_failed(tmp_path, autojump_clock):
    breaker = {"deploymentCircuitBreaker": {"enable": True, "rollback": True}}
    async with site(tmp_path) as shop:
        await release(shop, "a")
        changed = member("web", command=["b"], more={"deploymentConfiguration": breaker})
        await shop.apply(changed, settle=False)
        with trio.fail_after(600):
            while not shop.service("shop-web").primary.rolls_back:
                for task in shop.running("shop-web"):
                    if (task.task.task_definition, task.last_status) == ("shop-web:2", "RUNNING"):
                        shop.runtimes[task.instance].finish(task.id, "web", exit_code=1)
                await trio.sleep(0.5)
        assert await listed(shop) == "2fail 1prev"


async def test_the_history_is_bounded_and_keeps_the_previous_release(tmp_path, autojump_clock, monkeypatch):
    async with site(tmp_path) as shop:
        await release(shop, *map(str, range(1, RELEASES_MAX + 3)))
        assert [old.number for old in record_of(shop).releases] == list(range(2, RELEASES_MAX + 2))
        assert await roll_back(shop, to=2) == (2, "2")
        monkeypatch.setattr("synod.apply.history.RELEASES_BYTES_MAX", 1)
        await release(shop, "last")
        assert await listed(shop) == f"{RELEASES_MAX + 3}pres 2prev"


@pytest.mark.parametrize("older_process", ["wrote all", "made the last apply"])
async def test_the_changes_of_an_older_process_are_numbered(tmp_path, autojump_clock, older_process):
    async with site(tmp_path) as shop:
        await release(shop, *"ab")
        stale = record_of(shop)
        await release(shop, "c")
        if older_process == "wrote all":
            stale = replace(stale, releases=(), present=None, last_number=0)
        record = replace(
            record_of(shop), releases=stale.releases, present=stale.present, last_number=stale.last_number
        )
        await shop.shared.here.journal.put(Kind.PROJECT.key(CLUSTER, "shop"), record.pack())
        await trio.sleep(1)
        number = 1 if older_process == "wrote all" else 2
        assert (await listed(shop)).startswith(f"{number + 1}pres {number}prev")
        assert await roll_back(shop) == (number, "b")
        assert await roll_back(shop, to=number + 1) == (number + 1, "c")
        [previous] = (old for old in record_of(shop).releases if old.number == number)
        assert record_of(shop).earlier == previous.members  # what that process returns to


async def test_moving_a_label_is_a_release_though_no_service_changes(tmp_path, autojump_clock):
    async with site(tmp_path) as shop:
        for hosts in (("a.example", "b.example"), ("b.example", "a.example")):
            await shop.apply(*map(labelled, ("web", "side"), hosts, strict=True))
        assert await listed(shop) == "2pres 1prev"
        result = await shop.command("admin", "RollBackProject", name="shop")
        assert [step["action"] for step in result["steps"] if step["kind"] == "route"] == ["update"] * 2


@pytest.mark.parametrize("host", ["a.example", ""])
async def test_an_overtaken_apply_leaves_the_later_ones_routes(tmp_path, autojump_clock, monkeypatch, host):
    async def overtaken(*arguments, **options):
        monkeypatch.setattr(https_routes, "apply", make_routes)
        await shop.apply(labelled("web", "b.example"), settle=False)
        return await make_routes(*arguments, **options)

    make_routes = https_routes.apply
    async with site(tmp_path) as shop:
        monkeypatch.setattr(https_routes, "apply", overtaken)
        with pytest.raises(Refused, match="another command has changed project shop"):
            await shop.apply(labelled("web", host))
        assert {name for name, _ in secured_routes(shop.shared.state)} == {"b.example"}
