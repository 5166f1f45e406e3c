"""Docker's networks span machines through the tunnel, as they do on a link."""

import pytest

from tests.agent.enclosed import projects

pytestmark = pytest.mark.usefixtures("always")
machines = projects.machines
test_members_find_and_reach_each_other = projects.members_find_and_reach_each_other_across_machines
