import pytest

from tests.hosts.sites import NewSite, SiteWithPast
from tests.synod.machine.test_machines import installed


@pytest.fixture(params=[NewSite, SiteWithPast], ids=["new", "past"])
def site(request, tmp_path):
    """Three machines and a laptop, with Synod installed. The test calls ``make_cluster`` when it is ready."""
    with installed(tmp_path, count=request.param.HOSTS) as (hosts, installer):
        yield request.param(hosts, installer)
