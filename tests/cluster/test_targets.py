"""Which tasks are the targets of load balancers, and how they are."""

import pytest

from cluster import keys, offers
from cluster.network.targets import balanced_services, group_of_arn, targets_of, verdict
from cluster.records import (
    BalancerProcess,
    ContainerDefinition,
    ContainerInstance,
    ContainerStatus,
    DesiredStatus,
    LastStatus,
    LoadBalancer,
    NetworkBinding,
    NetworkInterface,
    RegisteredTarget,
    Service,
    TargetGroup,
    TargetState,
    TaskDefinition,
    TaskStatus,
    resources,
    task_of,
)
from journal.offers import Offer, Put
from tests.cluster.naive import NaiveJournal

C, HERE = "default", "i1"
ARN = "arn:aws:elasticloadbalancing:us-east-1:000000000000:targetgroup/web/0123456789abcdef"
JOB = TaskDefinition(family="web", revision=1, container_definitions=(ContainerDefinition(name="main"),))


@pytest.fixture
def journal():
    journal = NaiveJournal()
    journal.offer(offers.create_cluster(C))
    journal.offer(offers.register_task_definition(JOB))
    entry = LoadBalancer(target_group_arn=ARN, container_name="main", container_port=80)
    service = Service(service_name="web", task_definition="web:1", load_balancers=(entry,))
    instance = ContainerInstance(registered_resources=resources(1, 1), address="10.0.0.7")
    put(journal, keys.service(C, "web"), service)
    put(journal, keys.instance(C, HERE), instance)
    put(journal, keys.target_group("web"), TargetGroup(name="web", id="0123456789abcdef"))
    return journal


def put(journal, key, record):
    journal.offer(Offer((Put(key, record.pack()),)))


def run(journal, task, last=LastStatus.RUNNING, desired=DesiredStatus.RUNNING, **container):
    record = task_of(JOB, created_at=0.0, group="service:web")
    stopping_at = 9.0 if desired is DesiredStatus.STOPPED else None
    fields = {**record.to_map(), "desiredStatus": str(desired), "stoppingAt": stopping_at}
    put(journal, keys.task(C, HERE, task), type(record).from_map(fields))
    container.setdefault("network_bindings", (NetworkBinding(container_port=80, host_port=32_000),))
    status = ContainerStatus(name="main", last_status=last, **container)
    put(journal, keys.status(C, HERE, task), TaskStatus(last_status=last, containers=(status,)))


def targets(journal):
    state = journal.state()
    found = targets_of(state, "web", balanced_services(state))
    return [(each.task, each.id, each.address, each.port, each.leaving_since) for each in found]


def test_a_group_is_named_by_its_arn():
    assert group_of_arn(ARN) == "web"
    assert group_of_arn("arn:aws:iam::0:role/web") == group_of_arn("") == ""


def test_tasks_of_a_service_are_targets_while_they_run(journal):
    run(journal, "a")
    run(journal, "b", last=LastStatus.PENDING)
    run(journal, "c", last=LastStatus.STOPPED, desired=DesiredStatus.STOPPED)
    run(journal, "d", desired=DesiredStatus.STOPPED)
    run(journal, "e", network_interfaces=(NetworkInterface(private_ipv4_address="10.5.1.9"),))
    assert targets(journal) == [
        ("a", HERE, "10.0.0.7", 32_000, None),
        ("d", HERE, "10.0.0.7", 32_000, 9.0),
        ("e", "10.5.1.9", "10.5.1.9", 80, None),
    ]


def test_targets_are_registered_by_hand_as_well(journal):
    put(journal, keys.registered_target("web", HERE, 81), RegisteredTarget(id=HERE, port=81))
    put(journal, keys.registered_target("web", "gone", 82), RegisteredTarget(id="gone", port=82))
    assert targets(journal) == [("", HERE, "10.0.0.7", 81, None)]


@pytest.mark.parametrize(
    ("serving", "seen", "expected"),
    [
        ("a b", "healthy healthy", "healthy"),
        ("a b", "healthy", "initial"),
        ("a b", "healthy initial", "initial"),
        ("a b", "healthy unhealthy", "healthy"),
        ("a b", "unhealthy unhealthy", "unhealthy"),
        ("b", "healthy unhealthy", "unhealthy"),
        ("", "healthy", "healthy"),
        ("", "unhealthy", "initial"),
    ],
)
def test_every_serving_balancer_has_a_say(journal, serving, seen, expected):
    put(journal, keys.balancer_process("broken"), BalancerProcess(serves=False))
    for name in serving.split():
        put(journal, keys.balancer_process(name), BalancerProcess())
    assert verdict(journal.state(), dict(zip("ab", map(TargetState, seen.split()), strict=False))) == expected
