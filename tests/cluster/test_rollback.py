"""Which release `synod service rollback` and the console return to, by a real journal's history."""

from dataclasses import replace
from typing import Any

import pytest

from cluster import keys
from cluster.deployments.rollback import NothingEarlier, previous_release, release_of
from cluster.records import Deployment, DeploymentRollout, Rollout, RolloutState, Service, ServiceStatus
from cluster.state import ServiceView
from journal.offers import Offer, Put
from tests.agent.world import CLUSTER, World, world

GOOD: dict[str, Any] = {"rollout_state": RolloutState.COMPLETED}
RAN: dict[str, Any] = {"was_running": True}
HEALTHY: dict[str, Any] = {"was_healthy": True}
FAILED: dict[str, Any] = {"was_healthy": True, "rollout_state": RolloutState.FAILED}


def deployment(name: str) -> Deployment:
    """Return a deployment of the revision that its name begins with: "2" and "2again" are of web:2."""
    return Deployment(id=name, task_definition=f"web:{name[0]}")


async def record(
    here: World, progress: dict[str, dict[str, Any]], retired: tuple[str, ...] = (), **fields: Any
) -> ServiceView:
    """Write one version of the service: its deployments, the newest first, and how far each is."""
    deployments = tuple(map(deployment, progress))
    service = Service(
        service_name="web", task_definition=deployments[0].task_definition, deployments=deployments
    )
    rollout = Rollout(
        deployments=tuple(DeploymentRollout(id=name, **known) for name, known in progress.items()),
        retired=tuple(map(deployment, retired)),
    )
    puts = (
        Put(keys.service(CLUSTER, "web"), replace(service, **fields).pack()),
        Put(keys.rollout(CLUSTER, "web"), rollout.pack()),
    )
    await here.feed.reached(await here.journal.offer(Offer(puts)))
    view = here.feed.state.service(CLUSTER, "web")
    assert view is not None
    return view


@pytest.mark.parametrize(
    ("history", "expected"),
    [
        pytest.param([{"1": GOOD}, {"2": GOOD}, {"2again": GOOD}], "1", id="a restart is no release"),
        pytest.param([{"1": GOOD}, {"2": RAN}, {"3": {}}], "1", id="good comes before newer"),
        pytest.param([{"1": RAN}, {"2": {}}], "1", id="one that only ran is the last resort"),
        pytest.param(
            [{"1": GOOD}, {"2": HEALTHY}, {"3": {}, "2": FAILED}], "1", id="healthy at first, failed later"
        ),
    ],
)
async def test_the_previous_release(
    autojump_clock, tmp_path, history: list[dict[str, Any]], expected: str
) -> None:
    async with world(tmp_path) as here:
        views = [await record(here, version) for version in history]
        assert (await previous_release(here.journal, views[-1])).id == expected


async def test_a_named_release_is_found_with_and_without_history(autojump_clock, tmp_path) -> None:
    async with world(tmp_path) as here:
        for name in "12":
            await record(here, {name: GOOD})
        view = await record(here, {"3": GOOD}, retired=("2", "1"))
        assert (await release_of(here.journal, view, "web:1")).id == "1"
        await here.journal.compact(await here.journal.revision(), force=True)
        assert (await release_of(here.journal, view, "web:1")).id == "1"
        with pytest.raises(NothingEarlier, match="compacted"):
            await release_of(here.journal, view, "web:7")


async def test_a_service_does_not_return_to_a_deleted_one_of_its_name(autojump_clock, tmp_path) -> None:
    async with world(tmp_path) as here:
        await record(here, {"1": GOOD})
        await record(here, {"1": GOOD}, status=ServiceStatus.INACTIVE)
        with pytest.raises(NothingEarlier, match="never ran another version"):
            await previous_release(here.journal, await record(here, {"2": GOOD}))
