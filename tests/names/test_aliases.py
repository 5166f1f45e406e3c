"""What a balancer makes of aliases. tests/agent/enclosed/machines.py has containers connect through them."""

from balancer.aliases import with_aliases
from balancer.wanted import wanted_of
from cluster.records import HealthStatus
from tests.names.world import World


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
