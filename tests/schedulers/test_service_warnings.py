"""When a service's warnings are announced, and which services a change wakes."""

import pytest

from cluster import keys
from cluster.controller import Context
from cluster.kinds import Kind
from cluster.records import Action, ForwardTo, InstanceStatus, Listener, LoadBalancer, TargetGroup
from cluster.records.names import namespace_id
from cluster.records.services import WARNING
from journal.offers import Delete, Offer, Put
from schedulers.service.controller import ServiceController
from schedulers.service.rollout import EVENT_AGAIN_S
from tests.schedulers.service_world import CLUSTER, ServiceWorld

CONNECT = {"serviceConnectConfiguration": {"enabled": True, "namespace": "shop"}}
UNLISTEN = Offer((Delete(Kind.LISTENER.key("l")),))


def balanced(world, name="web"):
    world.must(Offer((Put(Kind.TARGET_GROUP.key(name), TargetGroup(name=name, id="1").pack()),)))
    entry = LoadBalancer(
        target_group_arn=f"arn:targetgroup/{name}/1", container_name="main", container_port=80
    )
    world.create(name, desired=0, load_balancers=(entry,))


def listen(group="web", name="l"):
    listener = Listener(id=name, balancer="lb", default_actions=(Action(forward=(ForwardTo(group=group),)),))
    return Offer((Put(Kind.LISTENER.key(name), listener.pack()),))


def warnings(world):
    return world.state.service(CLUSTER, "web").rollout.warnings


def test_a_change_wakes_only_the_services_that_it_concerns():
    world, controller = ServiceWorld(), ServiceController()
    context = Context(world.state, world.now, world.rng)
    balanced(world)
    balanced(world, "other")
    world.must(listen())
    vpc = {"awsvpcConfiguration": {"subnets": ["n"], "securityGroups": ["g"]}}
    for name, extra in {
        "plain": {},
        "client": CONNECT,
        "by-arn": {"serviceConnectConfiguration": {"enabled": True, "namespace": "arn:namespace/ns-1"}},
        "named": {"serviceRegistries": [{"registryArn": "arn:service/srv-1"}]},
        "vpc": {"networkConfiguration": vpc},
    }.items():
        world.create(name, desired=0, extra=extra)
    world.create("no-room")
    for key in controller.keys(context):
        controller.reconcile(context, key)

    def woken(kind, name):
        assert kind in controller.kinds
        found = set(controller.keys_for(context, keys.parse(kind.key(name))))
        assert all(found), "every service was woken"
        for key in found:
            controller.reconcile(context, key)
        return {service for _, service in found}

    for kind, name, service in (
        (Kind.NAMESPACE, namespace_id("shop"), "client"),
        (Kind.NAMESPACE, "ns-1", "by-arn"),
        (Kind.REGISTRY, "srv-1", "named"),
        (Kind.TARGET_GROUP, "web", "web"),
        (Kind.BALANCER, "lb", "web"),
        (Kind.LISTENER, "l", "web"),
        (Kind.SUBNET, "n", "vpc"),
        (Kind.SECURITY_GROUP, "g", "vpc"),
    ):
        assert (woken(kind, name), woken(kind, "unused")) == ({service}, set())
    assert woken(Kind.CLUSTER, CLUSTER) == {"client", "by-arn", "no-room"}
    assert woken(Kind.BALANCER_PROCESS, "p") == {"web", "other", "client", "by-arn"}
    world.must(listen("other"))
    assert woken(Kind.LISTENER, "l") == {"web", "other"}
    world.must(UNLISTEN)
    assert woken(Kind.LISTENER, "l") == {"other"}
    assert not woken(Kind.BALANCER, "lb")


@pytest.mark.parametrize("stays", [True, False])
def test_a_warning_that_returns_is_announced_after_five_minutes_if_it_holds(stays):
    world = ServiceWorld()

    def announced_after(seconds, *changes):
        for change in changes:
            world.must(change)
            world.run(5)
        world.run(seconds)
        return sum(WARNING in event for event in world.events())

    balanced(world)
    assert announced_after(5) == 1
    assert announced_after(EVENT_AGAIN_S - 30, listen(), UNLISTEN) == 1 and warnings(world)
    if not stays:
        world.must(listen())
    assert announced_after(30) == announced_after(2 * EVENT_AGAIN_S) == 1 + stays
    assert announced_after(0, listen(), UNLISTEN) == 2 + stays
    assert "steady state" in world.events()[0]


@pytest.mark.parametrize(("mode", "why"), [("off", "--dns"), ("unprivileged", "root"), ("failed", "port 53")])
def test_among_agents_with_dns_one_without_matters_only_to_its_tasks(mode, why):
    world = ServiceWorld()

    def is_warned():
        world.run(30)
        return why in str(warnings(world))

    world.attributes = {"synod.dns": mode}
    world.add_instance("without")
    world.create(desired=0, extra=CONNECT)
    assert is_warned()
    world.update(desired=1)
    assert is_warned()
    world.attributes = {"synod.dns": "on"}
    world.add_instance("with")
    assert is_warned()
    world.set_status("without", InstanceStatus.DRAINING)
    assert not is_warned()
