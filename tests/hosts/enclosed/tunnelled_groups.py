"""Security groups, aliases and balancers hold through the tunnel, as they do on a link."""

import pytest

from tests.agent.enclosed import groups

pytestmark = pytest.mark.usefixtures("always")
machines = groups.machines
test_groups_restrict_tasks = groups.groups_restrict_tasks
