"""A project's service stays with the volumes that an agent has created for its image: on virtual time."""

from dataclasses import replace

import pytest

from cluster import offers
from cluster.containers.runtimes import as_containers
from cluster.records import (
    ContainerDefinition,
    DockerVolume,
    MountPoint,
    TaskDefinition,
    Volume,
    VolumeCopy,
    VolumeInventory,
)
from cluster.records.definitions import PINNED, YES
from cluster.records.pins import IMAGE_VOLUME_OF, REPLACES, anonymous_name, pinned_volumes
from cluster.storage.image_volumes import keeping_project, with_kept_volumes
from cluster.storage.volumes import home_of, volumes_of_service
from tests.harness.sets import in_ci
from tests.schedulers.service_world import CLUSTER
from tests.support.volumes import DATA, definition
from tests.volumes.test_placement import World

NAME = anonymous_name("shop", "db", "/data")
DB = ContainerDefinition(name="db", image="db", memory=100)
PLAIN = as_containers(TaskDefinition(family="shop-db", revision=1, container_definitions=(DB,)))


def with_data(seed: int = 0, name: str = NAME, project: str = "shop") -> tuple[World, str]:
    """Return a world whose one task has made its agent create a volume, and where that is."""
    world = World(seed, copies=2)
    world.serve(PLAIN, project=project)
    world.settle()
    [home] = world.used()
    inventory = VolumeInventory(volumes={name: VolumeCopy(id="1")}, of_images={"shop-db": (name,)})
    world.must(
        offers.put_inventory(CLUSTER, home, inventory, world.state.inventories(CLUSTER)[home].revision)
    )
    return world, home


def kept(world: World) -> set[str]:
    view = world.state.service(CLUSTER, "web")
    assert view is not None
    return {each.name for each in volumes_of_service(world.state, view)}


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
def test_releases_stay_with_the_data_and_never_overlap(seed: int) -> None:
    world, home = with_data(seed)

    def one_writer(*_) -> None:
        assert len(world.tasks()) <= 1

    world.checks = [one_writer]
    for _ in range(4):
        release = world.update(definition=world.register(PLAIN))
        world.run_until(lambda: world.running(deployment=release), 120)  # noqa: B023
        world.has(home)  # from now on the volume's record is enough
    assert world.used() == {home}
    assert {view.task.image_volumes_of for view in world.state.tasks(CLUSTER)} == {"shop"}


@pytest.mark.parametrize("seed", in_ci(1, range(3)))
def test_further_replicas_have_their_own_and_are_the_first_to_go(seed: int) -> None:
    world, _ = with_data(seed)
    [first] = world.tasks()
    world.update(desired=4)
    world.run_until(lambda: len(world.running()) == 4, 120)
    assert [view.id for view in world.tasks() if view.task.image_volumes_of] == [first.id]
    world.update(desired=1)
    world.run_until(lambda: len(world.tasks()) == 1, 120)
    assert [view.id for view in world.tasks()] == [first.id]


def test_only_a_projects_own_volumes_count() -> None:
    assert kept(with_data()[0]) == {NAME}
    assert not kept(with_data(name="bank_data")[0])
    world, _ = with_data(project="")
    assert not kept(world) and not world.tasks()[0].task.image_volumes_of


def test_a_volume_is_let_go_when_another_is_mounted_at_its_path() -> None:
    world, _ = with_data()
    world.checks = []  # a volume overrides the service's minimum
    mounting = replace(DB, mount_points=(MountPoint(source_volume=DATA, container_path="/data/"),))
    named = as_containers(replace(definition(), container_definitions=(mounting,)))
    release = world.update(definition=world.register(named))
    world.run_until(lambda: world.running(deployment=release) and world.steady(), 120)
    assert kept(world) == {DATA}


@pytest.mark.parametrize(("other", "expected"), [("bank", "shop"), ("shop_db", "")])
def test_a_tenant_gets_no_name_that_could_be_another_teams(
    other: str, expected: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, _ = with_data()
    view = world.state.service(CLUSTER, "web")
    assert view is not None
    monkeypatch.setattr(type(world.state), "shares", lambda *_: {"shop": None, other: None})
    service = replace(view.service, team="shop", confined=True)
    assert keeping_project(world.state, CLUSTER, service, PLAIN) == expected


VPN = ContainerDefinition(name="vpn", image="vpn", memory=100)


def volumes_in(world: World, *containers: ContainerDefinition) -> dict[str, str]:
    """Return the kept volumes of a service with these containers, and the family that their records get."""
    defined = TaskDefinition(
        family=f"shop-{containers[0].name}", revision=1, container_definitions=containers
    )
    volumes = pinned_volumes(with_kept_volumes(world.state, CLUSTER, "shop", defined))
    return {each.name: home_of(each, "a").family for each in volumes}


def test_the_data_follows_a_container_into_another_services_task() -> None:
    world, _ = with_data()
    assert volumes_in(world, VPN, DB) == {NAME: "shop-db"} and not volumes_in(world, VPN)


def test_a_service_lets_go_of_the_anonymous_volume_of_a_container_that_has_left_its_task() -> None:
    world = World()
    world.pin("a", NAME, family="shop-vpn", replaces="db--data")
    assert NAME in volumes_in(world, VPN, DB) and not volumes_in(world, VPN)


def test_a_volume_that_an_earlier_releases_task_filled_is_kept_when_the_file_lists_it_no_more() -> None:
    world = World()
    world.pin("a", NAME, family="shop-db", replaces="db--data", has_predecessor=True)
    assert NAME in volumes_in(world, DB)


def test_they_are_found_without_a_look_at_all_volumes_and_instances(monkeypatch: pytest.MonkeyPatch) -> None:
    world, home = with_data()
    with monkeypatch.context() as patch:
        for listing in ("volumes", "inventories"):
            patch.delattr(type(world.state), listing)
        assert NAME in volumes_in(world, DB)
    world.has(home)
    assert not volumes_in(world, DB)


def test_a_label_gives_no_volume_the_data_of_another_family() -> None:
    labels = {PINNED: YES, REPLACES: "own", IMAGE_VOLUME_OF: "bank-db"}
    volume = Volume(name="v", docker_volume_configuration=DockerVolume(scope="shared", labels=labels))
    assert [each.family for each in pinned_volumes(replace(PLAIN, volumes=(volume,)))] == ["shop-db"]
