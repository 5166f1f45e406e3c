"""The names by which commands take an instance."""

import pytest

from cluster.ops import InstanceNotFound, find_instance
from synod.machine.plan import MACHINE_ATTRIBUTE
from tests.schedulers.service_world import CLUSTER, ServiceWorld


def test_a_machines_name_finds_its_instance_and_no_other_that_claims_it():
    world = ServiceWorld(0)
    world.attributes = {MACHINE_ATTRIBUTE: "db-77b0"}
    for instance in ("3f2a01", "77b002"):
        world.add_instance(instance)
    assert find_instance(world.state, CLUSTER, "db-77b0").id == "77b002"
    for unknown in ("", "db-3f2a"):
        with pytest.raises(InstanceNotFound):
            find_instance(world.state, CLUSTER, unknown)
