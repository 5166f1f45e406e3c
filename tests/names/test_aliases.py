"""What a balancer makes of aliases. tests/agent/enclosed/groups.py has containers connect through them."""

from dataclasses import replace

from balancer.aliases import with_aliases
from balancer.wanted import wanted_of
from cluster import keys
from cluster.network.names import usable
from cluster.records import Deployment, DeploymentRollout, HealthStatus, Rollout
from cluster.records.staging import Position, Staging
from tests.names.world import TASK, WEB, C, World


def test_aliases_share_a_port_and_lead_to_their_own_healthy_tasks():
    world = World()
    world.connect("web", "n", "shop")
    world.connect("late", "n", "shop", "other")
    world.run("a", port=1)
    world.run("b", port=2)
    world.run("c", port=3, health=HealthStatus.UNKNOWN)
    world.stop("b")
    wanted = with_aliases(world.state, wanted_of(world.state))
    shop, other = wanted.aliases
    assert shop.port == other.port and not set(shop.addresses) & set(other.addresses)
    assert [(each.port, each.leaving_since) for each in wanted.targets[shop.group]] == [(1, None), (2, 1.0)]
    assert wanted.targets[other.group] == []


def test_no_name_leads_to_a_staged_release_until_it_gets_all_requests():
    world = World()
    registries = world.state.service(C, "web").service.extra
    world.connect("web", "n", "shop")
    service = world.state.service(C, "web").service
    canary = Deployment(id="next", task_definition="web:1", staging=Staging(shares=(100,)))
    world.put(
        keys.service(C, "web"), replace(service, deployments=(canary,), extra={**service.extra, **registries})
    )
    world.run("old", port=1)
    world.run("new", port=2)
    world.put(keys.task(C, "i1", "new"), replace(TASK, started_by="next"))
    for step, ports in ((3, {1}), (4, {1, 2})):
        progress = DeploymentRollout(id="next", position=Position(step=step))
        world.put(keys.rollout(C, "web"), Rollout(deployments=(progress,)))
        [by_alias] = with_aliases(world.state, wanted_of(world.state)).targets.values()
        by_dns = usable(at.record for at in world.state.names.endpoints(WEB.id).values())
        assert {target.port for target in by_alias} == {endpoint.port for endpoint in by_dns} == ports
