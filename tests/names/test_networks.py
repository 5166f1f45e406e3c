"""The label of networks, and that placement never puts members where they cannot reach each other."""

import cProfile
import random
from dataclasses import replace

import pytest

from cluster import offers
from cluster.codec import RecordInvalid
from cluster.containers.confinement import tenant_refusal
from cluster.containers.runtimes import needs_container
from cluster.containers.sandbox import refusal
from cluster.fit.feasible import need_of
from cluster.network.names import members_of
from cluster.network.reach import Reach
from cluster.offers.tasks import stopping
from cluster.records import (
    Attribute,
    ContainerDefinition,
    ContainerDependency,
    InstanceSettings,
    InstanceStatus,
    NetworkMode,
    PortMapping,
    StopCode,
    TaskDefinition,
)
from cluster.records.container_options import OPTIONS_LABEL
from cluster.records.tasks import JobTask, task_of
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL, REACH, ROUTED, names_in, networks_label
from journal.offers import Rejected
from schedulers.placement import Request, place
from synod.api.stream.actions import action
from tests.harness.sets import in_ci
from tests.schedulers.service_world import CLUSTER
from tests.support.volumes import definition as with_volume
from tests.volumes.test_placement import World as VolumeWorld


def member(label: str, family: str = "web", labels: dict | None = None, **fields) -> TaskDefinition:
    labels = {NETWORKS_LABEL: label, **(labels or {})}
    main = ContainerDefinition(name="main", image="i", memory=8, docker_labels=labels, **fields)
    return TaskDefinition(family=family, revision=1, container_definitions=(main,))


def test_a_label_is_read_as_it_was_written() -> None:
    names = {"back": (), "shop_default": ("web", "WWW.shop")}
    assert names_in({NETWORKS_LABEL: networks_label(names)}) == names
    assert names_in({NETWORKS_LABEL: " back ; shop_default = web, WWW.shop,web"}) == names
    assert needs_container(member("a=b"))


@pytest.mark.parametrize(
    ("defined", "words"),
    [
        (member("=web"), "'' is not a network"),
        (member("a/b=web"), "'a/b' is not a network"),
        (member("a=web;a=db"), "network a is listed twice"),
        (member("a=web,,db"), "network a: '' is not a DNS name"),
        (member(";".join(f"n{n}=a" for n in range(17))), "more than 16 networks"),
        (member("a=" + ",".join(f"n{n}" for n in range(33))), "more than 32 names"),
        (member("a=web", disable_networking=True), "cannot be combined with disableNetworking"),
        (replace(member("a=web"), network_mode=NetworkMode.HOST), "needs networkMode bridge, not host"),
        (member("a=web", labels={INTERNAL_LABEL: "a, b"}), "lacks network 'b'"),
        (
            member("a=", labels={INTERNAL_LABEL: "a"}, port_mappings=(PortMapping(container_port=80),)),
            "cannot publish",
        ),
    ],
)
def test_a_bad_label_is_refused(defined: TaskDefinition, words: str) -> None:
    with pytest.raises(RecordInvalid, match=f"container main: label io.synod.networks.*{words}"):
        TaskDefinition.from_map(defined.to_map())


def test_a_container_with_the_network_of_another_has_none_of_its_own() -> None:
    after = (ContainerDependency(container_name="host", condition="START"),)
    guest = member("a=web", labels={OPTIONS_LABEL: '{"networkOf":"host"}'}, depends_on=after)
    both = (*guest.container_definitions, ContainerDefinition(name="host", image="i", memory=8))
    with pytest.raises(RecordInvalid, match="cannot be combined with networkOf: put it on container host"):
        TaskDefinition.from_map(replace(guest, container_definitions=both).to_map())


def test_any_text_is_a_label_or_a_clear_error() -> None:
    rng = random.Random(0)
    for _ in range(3_000):
        text = "".join(
            rng.choices("ab=;,. \n\0é-_", (9, 9, 3, 2, 2, 1, 1, 1, 1, 1, 1, 1), k=rng.randrange(9))
        )
        try:
            names = names_in({NETWORKS_LABEL: text})
        except ValueError as error:
            assert "network" in str(error)
        else:
            assert names_in({NETWORKS_LABEL: networks_label(names)}) == names


def test_a_tenant_joins_only_its_own_networks_and_a_sandbox_none() -> None:
    assert tenant_refusal(member("shop_default=a;shop-x_back=a"), "shop") is None
    assert "network 'bank_default'" in (tenant_refusal(member("shop=a;bank_default=a"), "shop") or "")
    assert tenant_refusal(member("shop-x_back=a"), "shop", ["shop-x"])
    assert refusal(member("a=b")) == "a sandbox cannot have networks (label io.synod.networks)"


class World(VolumeWorld):
    """``reaches``: of the instances a, b and c; "" for an agent that knows no networks."""

    def __init__(self, *reaches: str, seed: int = 0, copies: int = 1) -> None:
        super().__init__(seed, copies=copies)
        for name, reach in zip("abc", reaches, strict=True):
            view = self.state.instance(CLUSTER, name)
            assert view and view.settings and view.registration
            more = (Attribute(name=REACH, value=reach),) if reach else ()
            settings = InstanceSettings(attributes=(*view.settings.record.attributes, *more))
            at = view.registration.revision
            self.must(
                offers.change_settings(CLUSTER, name, settings, view.settings.revision, registration=at)
            )

    def live(self) -> list[str]:
        return [view.instance for view in self.state.tasks(CLUSTER) if view.task.desired_status == "RUNNING"]


@pytest.mark.parametrize(("reaches", "used"), [((ROUTED,) * 3, "abc"), (("e", "e", ""), "ab")])
def test_members_spread_over_what_they_reach(reaches: tuple[str, ...], used: str) -> None:
    world, defined = World(*reaches), member("n=web")
    world.register(defined)
    assert world.placing(defined, 0, count=30)[0] == set(used)


@pytest.mark.parametrize("job", [None, JobTask(job="j", step="s", index=0, attempt=1)])
def test_other_machines_know_a_jobs_container_by_its_tasks_id(job: JobTask | None) -> None:
    world, defined = World(*(ROUTED,) * 3), member("n=web")
    world.register(defined)
    task = replace(task_of(defined, created_at=0.0), job=job)
    world.must(offers.place(CLUSTER, "a", "t1", task, at=world.state.revision))
    [published] = members_of(world.state, world.state.task(CLUSTER, "t1")).values()
    assert published.networks == {"n": ("web", "t1") if job else ("web",)}


def test_two_schedulers_cannot_put_members_on_two_engines() -> None:
    world, defined = World("x", "y", "z"), member("n=web")
    world.register(defined)
    plans = [world.placing(defined, seed, count=3) for seed in range(8)]
    assert all(len(where) == 1 for where, _ in plans)
    assert len({min(where) for where, _ in plans}) > 1
    world.must(plans[0][1])
    assert all(isinstance(world.offer(offer), Rejected) for _, offer in plans[1:])
    assert {min(world.placing(defined, seed)[0]) for seed in range(8)} == plans[0][0]

    # Nor does one follow members that leave meanwhile.
    _, late = world.placing(defined, 9)
    for view in world.state.tasks(CLUSTER):
        world.must(stopping(view, StopCode.USER_INITIATED, "", 0))
    assert isinstance(world.offer(late), Rejected)
    assert len({min(world.placing(defined, seed)[0]) for seed in range(8)}) > 1


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
def test_networks_that_a_service_joins_stay_together_and_move_together(seed: int) -> None:
    world = World("x", "y", "z", seed=seed, copies=2)
    for name, label, count in (("app", "front=a;back=a", 0), ("web", "front=w", 2), ("db", "back=d", 2)):
        world.serve(member(label, name), count, name=name)
    world.run_until(lambda: len(world.live()) == 4, 120)
    (first,) = world.used()
    world.set_status(first, InstanceStatus.DRAINING)
    world.run_until(lambda: first not in world.live(), 600)
    (second,) = set(world.live())
    world.disconnect(second)
    world.run_until(lambda: len(world.live()) == 4 and second not in world.live(), 1200)
    assert set(world.live()) == set("abc") - {first, second}


def test_members_go_where_the_volume_of_one_is_or_say_why_not() -> None:
    world, web, db = World("x", "y", "z"), member("n=web", "front"), with_volume()
    (main,) = db.container_definitions
    db = replace(db, container_definitions=(replace(main, docker_labels={NETWORKS_LABEL: "n=db"}),))
    world.pin("b")
    world.serve(db, 0)
    world.register(web)
    assert {min(world.placing(web, seed)[0]) for seed in range(8)} == {"b"}
    world.set_status("b", InstanceStatus.DRAINING)
    plan = place(world.state, Request(cluster=CLUSTER, need=need_of(web)), random.Random(0))
    assert "cannot reach network n, which is with volume" in plan.why and "--task-subnet" in plan.why


def test_a_daemon_runs_in_the_largest_reach() -> None:
    world = World("x", ROUTED, ROUTED)
    world.serve(member("n=web"), 0, daemon=True)
    world.run_until(lambda: len(world.live()) == 2 and world.says("cannot reach network n"), 120)
    assert world.used() == {"b", "c"}
    assert "NETWORK" in [(action(event) or {}).get("reason") for event in world.events()]


def test_a_plan_for_the_only_engine_falls_when_another_one_registers() -> None:
    world, defined = World("e", "e", "e"), member("n=web")
    world.register(defined)
    _, offer = world.placing(defined, 0)
    world.add_instance("d")
    assert isinstance(world.offer(offer), Rejected)


def test_placing_a_member_does_not_look_at_other_projects() -> None:
    def calls() -> int:
        with cProfile.Profile() as profile:
            Reach(world.state, CLUSTER, frozenset({"n"}), "", daemon=False, lost=frozenset())
        return sum(each.callcount for each in profile.getstats())

    world = World("x", "y", "z")
    world.serve(member("n=web"), 2)
    world.settle()
    calls()  # indexes are sorted on first use
    alone = calls()
    for number in range(10):
        world.serve(member(f"other{number}=web", f"other{number}"), 1, name=f"other{number}")
    world.run_until(lambda: len(world.live()) == 12, 120)
    assert calls() == alone
