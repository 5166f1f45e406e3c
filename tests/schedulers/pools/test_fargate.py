"""The pool FARGATE on virtual time."""

import pytest

from cluster import keys
from cluster.fit.strategies import FARGATE
from cluster.kinds import Kind
from cluster.pools import pool_names
from cluster.pools.fargate import FARGATE_IDLE_S
from cluster.records import Cluster
from cluster.records.providers import Provider
from journal.offers import Delete, Offer
from tests.support.schedulers.jobs import SLOT, C
from tests.support.schedulers.pools import BOOT_S, MEMORY, PoolWorld, items

WORKS = Provider(cpu=4 * SLOT, memory=MEMORY)


def new_cluster(provider: Provider | None = WORKS) -> PoolWorld:
    w = PoolWorld()
    w.put(keys.cluster(C), Cluster(cluster_name=C))
    if provider is not None:
        w.put(Kind.PROVIDER.key(FARGATE, "s"), provider)
    return w


@pytest.mark.parametrize(
    "asked", [{"launch_type": FARGATE}, {"capacity_provider_strategy": items("FARGATE_SPOT")}]
)
def test_it_grows_for_its_tasks_and_its_machines_go_when_they_are_empty(asked) -> None:
    w = new_cluster()
    w.service("web", 5, **asked)
    w.run(BOOT_S + 10)
    assert len(w.machines(pool=FARGATE)) == 2 and w.state.counts(C).live == 5
    w.service("web", 0)
    w.run(FARGATE_IDLE_S - 5)
    assert len(w.machines(pool=FARGATE)) == 2
    w.run(15)
    assert not w.machines(pool=FARGATE) and not w.state.instance_count(C)


@pytest.mark.parametrize("asked", [{"launch_type": FARGATE}, {"capacity_provider_strategy": items(FARGATE)}])
def test_the_default_pool_stands_in_for_it_beside_other_machines(asked) -> None:
    w = PoolWorld(minimum=1)
    w.put(Kind.PROVIDER.key(FARGATE, "s"), WORKS)
    w.run(BOOT_S + 1)
    w.service("web", 5, **asked)
    w.run(BOOT_S + 10)
    assert len(w.machines()) == 2 and w.state.counts(C).live == 5
    assert any(
        "pool p has no room and can grow" in it.message for it in w.state.service(C, "web").rollout.events
    )


def test_it_does_not_grow_for_other_tasks() -> None:
    w = new_cluster()
    w.service("web", 1, launch_type="EC2")
    w.run(BOOT_S)
    assert not w.requests and FARGATE not in w.state.service(C, "web").rollout.events[0].message


def test_a_cluster_with_other_machines_does_not_have_it() -> None:
    w = new_cluster()
    w.join("own", is_started=False)
    w.service("web", 5, launch_type=FARGATE)
    w.run(BOOT_S)
    assert not w.requests and w.state.counts(C).live == 4 and FARGATE not in pool_names(w.state, C)


@pytest.mark.parametrize(
    ("provider", "said"),
    [
        (None, f"`synod join TOKEN --cluster-name {C} --pool FARGATE` (docs/guides/pools.md)."),
        (Provider(), "pool FARGATE has no room and can grow"),
        (Provider(error="describe exited with code 1"), "its provider fails: describe exited with code 1."),
        (
            Provider(cpu=1, memory=MEMORY),
            "pool FARGATE has no room and cannot grow for it: a new machine needs",
        ),
    ],
)
def test_the_event_says_why_no_machine_comes(provider: Provider | None, said: str) -> None:
    w = new_cluster(provider)
    w.service("web", 1, launch_type=FARGATE)
    w.run(BOOT_S)
    assert not w.requests and said in w.state.service(C, "web").rollout.events[0].message


def test_an_empty_machine_keeps_its_idle_time_while_a_scheduler_restarts() -> None:
    w = new_cluster()
    w.service("web", 1, launch_type=FARGATE)
    w.run(BOOT_S + 10)
    w.service("web", 0)
    w.must(Offer((Delete(Kind.PROVIDER.key(FARGATE, "s")),)))  # its lease has expired
    w.run(FARGATE_IDLE_S / 2)
    w.put(Kind.PROVIDER.key(FARGATE, "s"), WORKS)
    w.service("web", 1)
    w.run(5)
    assert len(w.requests) == 1 and w.state.counts(C).live == 1
