"""A Docker volume that the cluster has not claimed is a copy only for those who would mount it."""

from dataclasses import replace

import pytest

from cluster import offers
from cluster.containers.runtimes import as_containers
from cluster.fit.feasible import need_of
from cluster.records import InstanceSettings, TaskDefinition, VolumeCopy, VolumeInventory, attributes
from cluster.storage.volumes import Whereabouts, copies, locate
from tests.schedulers.service_world import CLUSTER
from tests.support.volumes import DATA, definition
from tests.volumes.test_placement import World

UNCLAIMED = VolumeCopy(unclaimed=True)
BARE = replace(
    definition(), container_definitions=(replace(definition().container_definitions[0], image=""),)
)


def world_with(runtimes: str, **volumes: VolumeCopy) -> World:
    world = World()
    settings = InstanceSettings(
        attributes=attributes({"runtime": runtimes.split(",")[0], "synod.runtimes": runtimes})
    )
    for view in list(world.state.instances(CLUSTER)):
        assert view.settings is not None and view.registration is not None
        at = view.registration.revision
        world.must(
            offers.change_settings(CLUSTER, view.id, settings, view.settings.revision, registration=at)
        )
    for instance, copy in volumes.items():
        inventory = VolumeInventory(store=f"engine of {instance}", volumes={DATA: copy})
        at = world.state.inventories(CLUSTER)[instance].revision
        world.must(offers.put_inventory(CLUSTER, instance, inventory, at))
    return world


@pytest.mark.parametrize(
    ("runtimes", "defined", "copy", "counts"),
    [
        ("process,docker", definition(), UNCLAIMED, False),
        ("docker,process", BARE, UNCLAIMED, False),
        ("docker", BARE, UNCLAIMED, False),
        ("process,docker", definition(), VolumeCopy(), True),
        ("process,docker", definition(autoprovision=False), UNCLAIMED, True),
        ("process,docker", as_containers(definition()), UNCLAIMED, True),
        ("docker,process", definition(), UNCLAIMED, True),
    ],
)
def test_it_counts_where_the_task_would_mount_it(
    runtimes: str, defined: TaskDefinition, copy: VolumeCopy, counts: bool
) -> None:
    [volume] = need_of(defined).volumes
    assert locate(world_with(runtimes, b=copy).state, CLUSTER, volume).instance == ("b" if counts else "")


@pytest.mark.parametrize(("defined", "is_refused"), [(BARE, False), (definition(), True)])
def test_a_compose_volume_is_created_without_docker_only_for_a_process(defined, is_refused) -> None:
    world = world_with("docker")
    view = world.state.instance(CLUSTER, "a")
    settings = InstanceSettings(attributes=attributes({"runtime": "process"}))
    at = view.registration.revision
    world.must(offers.change_settings(CLUSTER, "a", settings, view.settings.revision, registration=at))
    volumes = [replace(volume, of_compose=True) for volume in need_of(defined).volumes]
    reasons = Whereabouts(world.state, CLUSTER, volumes).elsewhere(world.state.instance(CLUSTER, "a"))
    assert bool(list(reasons)) is is_refused


def test_a_service_of_processes_starts_although_several_machines_have_one() -> None:
    world = world_with("process,docker", a=UNCLAIMED, b=UNCLAIMED)
    world.serve(definition())
    world.settle()
    assert world.used() == {world.home}


def test_it_is_no_copy_of_a_directory_so_it_is_not_removed_with_that() -> None:
    world = world_with("docker,process", a=VolumeCopy(store="a"), b=UNCLAIMED, c=VolumeCopy())
    world.pin("a")
    assert copies(world.state, CLUSTER, DATA) == ["a", "c"]
