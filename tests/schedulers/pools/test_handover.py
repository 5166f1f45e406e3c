"""An empty machine waits for its logs to be moved. On virtual time."""

from dataclasses import replace

import pytest

from cluster import keys
from cluster.offers.pools import logs_held, logs_moved
from cluster.pools import pool_view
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
    assert "has moved its logs" in why_there(Census(w.state, C, w.now), outlook, outlook.pool.members[0])
    report(w, name, loss)
    w.run(2)
    assert not w.machines() and w.decisions[-1].message == f"drained and empty{note}"


@pytest.mark.parametrize("agent_dies", [False, True])
def test_without_a_report_it_stays(agent_dies):
    w, name = emptied()
    if agent_dies:
        w.disconnect(name)
    w.restart()
    w.run(1000)
    assert w.record(name).awaits_handover


def test_of_machines_whose_logs_have_nowhere_to_go_one_takes_them_all():
    w = PoolWorld(size=3)
    w.run(BOOT_S + 5)
    for name in (names := sorted(w.machines())):
        w.put(keys.instance(C, name), replace(w.state.instance(C, name).record, logs="127.0.0.1:1"))
    w.change_pool(size=0)
    w.run(5)

    def hold(name):
        w.must(logs_held(C, "p", pool_view(w.state, C, "p").machines[name], "no room"))

    for name in names:
        hold(name)
    w.run(60)
    [last] = (name for name in names if not w.record(name).awaits_handover)
    assert w.acts().count("UNDRAIN") == 1 and w.state.instance(C, last).status == "ACTIVE"
    for name in {*names} - {last}:
        report(w, name)
    w.run(5)
    hold(last)
    w.run(60)
    outlook = w.outlook()
    [member] = (it for it in outlook.pool.members if it.name == last)
    assert [*w.machines()] == [last] and w.acts().count("UNDRAIN") == 1
    assert why_there(Census(w.state, C, w.now), outlook, member).endswith("can be moved: no room")


def test_a_machine_that_was_needed_again_hands_over_again():
    w, name = emptied()
    report(w, name)
    for size in (1, 0):
        w.change_pool(size=size)
        w.run(5)
    assert "UNDRAIN" in w.acts() and w.record(name).awaits_handover
