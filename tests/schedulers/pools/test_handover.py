"""An empty machine waits for its logs to be moved, but not for long. On virtual time."""

from dataclasses import replace

import pytest

from cluster import keys
from cluster.offers.pools import logs_moved
from cluster.pools import pool_view
from cluster.storage.log_homes import HANDOVER_S_MAX
from schedulers.pools.explain import why_there
from schedulers.pools.members import Census
from tests.support.schedulers.jobs import C
from tests.support.schedulers.pools import BOOT_S, PoolWorld


def emptied():
    w = PoolWorld(size=1)
    w.run(BOOT_S + 5)
    [name] = w.machines()
    w.put(keys.instance(C, name), replace(w.state.instance(C, name).record, logs="127.0.0.1:1"))
    w.change_pool(size=0)
    w.run(5)
    assert w.record(name).awaits_handover
    return w, name


def report(w, name, loss=""):
    w.must(logs_moved(C, "p", pool_view(w.state, C, "p").machines[name], loss))


@pytest.mark.parametrize(("loss", "note"), [("", ""), ("no room", "; logs are lost: no room")])
def test_it_goes_once_the_api_has_reported(loss, note):
    w, name = emptied()
    outlook = w.outlook()
    assert "moved its tasks' logs" in why_there(Census(w.state, C, w.now), outlook, outlook.pool.members[0])
    report(w, name, loss)
    w.run(2)
    assert not w.machines() and w.decisions[-1].message == f"drained and empty{note}"


@pytest.mark.parametrize("agent_dies", [False, True])
def test_without_a_report_it_goes_at_the_time_limit(agent_dies):
    w, name = emptied()
    if agent_dies:
        w.disconnect(name)
    w.run(HANDOVER_S_MAX - 10)
    assert w.machines()
    w.restart()
    w.run(10)
    assert not w.machines() and w.acts()[-1] == "RELEASE" and "logs are lost" in w.decisions[-1].message


def test_a_machine_that_was_needed_again_hands_over_again():
    w, name = emptied()
    report(w, name)
    for size in (1, 0):
        w.change_pool(size=size)
        w.run(5)
    assert "UNDRAIN" in w.acts() and w.record(name).awaits_handover
