"""Which services are deployed anew because a secret of theirs was exchanged."""

import random
from dataclasses import replace

from cluster import keys
from cluster.controller import Context
from cluster.records import Cluster, ContainerDefinition, Deployment, Secret, Service, Tag, TaskDefinition
from cluster.records.memberships import Membership
from cluster.records.secrets import SecretVersion, StoredSecret
from cluster.secrets.versions import move, with_version
from cluster.state import ClusterState
from journal.offers import Put
from journal.types import Revision
from schedulers.service.secrets import FOLLOWS, SecretController
from tests.support.controllers import offers_of

MAIN = ContainerDefinition(name="main", memory=64, secrets=(Secret(name="PASSWORD", value_from="db"),))
WEB = TaskDefinition(family="web", revision=1, container_definitions=(MAIN,))
SERVICE = Service(
    service_name="web",
    task_definition="web:1",
    desired_count=2,
    deployments=(
        Deployment(
            id="ecs-svc/1", task_definition="web:1", created_at=100.0, image_digests={"main": "sha256:1"}
        ),
    ),
    tags=(Tag(key=FOLLOWS, value="true"),),
)
DB = StoredSecret(
    name="db", versions=(SecretVersion(id="one", stages=("AWSCURRENT",), created_at=50.0, current_at=50.0),)
)


def found(service: Service, secret: StoredSecret, now: float = 300.0) -> list[Service]:
    """Return what the services that are due become."""
    state = ClusterState()
    records = {
        keys.cluster("default"): Cluster(cluster_name="default"),
        keys.service("default", "web"): service,
        keys.task_definition("web:1"): WEB,
    }
    state.load([(key, record.pack(), Revision(7)) for key, record in records.items()], Revision(7))
    space = {keys.secret("db"): (secret.pack(), Revision(7))}
    changed = []
    for offer in offers_of(SecretController(), Context(state, now, random.Random(1), records=space)):
        (put,) = offer.mutations
        assert isinstance(put, Put) and offer.expect == ((put.key, Revision(7)),)
        changed.append(Service.unpack(put.value))
    return changed


def test_a_service_is_deployed_anew_when_its_secret_was_exchanged_and_not_again() -> None:
    assert found(SERVICE, DB) == []
    pending = with_version(DB, SecretVersion(id="two", stages=("AWSPENDING",), created_at=200.0))
    assert found(SERVICE, pending) == [], "it is not in use yet"
    exchanged = move(pending, "AWSCURRENT", "two", "one", 250.0)
    (service,) = found(SERVICE, exchanged)
    new, old = service.deployments
    assert (new.task_definition, new.created_at, old.id) == ("web:1", 300.0, "ecs-svc/1")
    assert new.release == old.release, "its tag may have moved"
    assert found(service, exchanged) == []


def test_the_new_deployment_keeps_its_security_groups() -> None:
    exchanged = with_version(DB, SecretVersion(id="two", stages=("AWSCURRENT",), created_at=250.0))
    primary = replace(SERVICE.deployments[0], membership=Membership(groups=("a",)))
    (service,) = found(replace(SERVICE, deployments=(primary,)), exchanged)
    assert service.deployments[0].membership == primary.membership


def test_a_clock_that_lags_does_not_deploy_for_ever() -> None:
    exchanged = with_version(DB, SecretVersion(id="two", stages=("AWSCURRENT",), created_at=250.0))
    (service,) = found(SERVICE, exchanged, now=200.0)
    assert found(service, exchanged, now=201.0) == []


def test_only_who_asks_for_it_is_deployed_anew() -> None:
    exchanged = with_version(DB, SecretVersion(id="two", stages=("AWSCURRENT",), created_at=250.0))
    assert found(replace(SERVICE, tags=()), exchanged) == []
    assert found(replace(SERVICE, tags=(Tag(key=FOLLOWS, value="false"),)), exchanged) == []
