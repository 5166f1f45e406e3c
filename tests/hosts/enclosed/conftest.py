"""Scenarios of ``tests/agent/enclosed`` and others, with all machines' tasks behind WireGuard."""

from collections.abc import Iterator

import psutil
import pytest

from tests.agent.enclosed.conftest import machine as machine
from tests.agent.enclosed.machines import DEADLINE_S, Machines

collect_ignore = ["conftest.py"]


@pytest.fixture(scope="module")
def always() -> Iterator[None]:
    """Start every agent that has a subnet with ``--wireguard always``."""
    start = Machines.start_agent

    def start_agent(machines: Machines, number: int, subnet: str, *options: str, **where):
        more = ("--wireguard", "always") if subnet != "off" else ()
        return start(machines, number, subnet, *options, *more, **where)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Machines, "start_agent", start_agent)
        yield
    # A scenario may leave tasks to the next one of its file, and their names outlive the agents.
    stand_ins = [
        child
        for child in psutil.Process().children()
        if child.status() != psutil.STATUS_ZOMBIE and "agent.dns.stand_in" in child.cmdline()
    ]
    for stand_in in stand_ins:
        stand_in.kill()
    psutil.wait_procs(stand_ins, DEADLINE_S)
