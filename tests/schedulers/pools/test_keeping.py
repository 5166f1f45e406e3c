"""In doubt a machine is reported and kept: after a restore, without a record, or without its agent."""

from math import inf

import pytest

from cluster import keys
from cluster.kinds import Kind
from cluster.records import InstanceStatus, VolumeCopy, VolumeHome, VolumeInventory
from cluster.records.pools import MachineState
from journal.offers import Delete, Offer, Put
from schedulers.pools.upkeep import ENDED_KEEP_S, REPORT_S
from tests.schedulers.pools.test_shrinking import placing, with_machines
from tests.support.schedulers.jobs import C
from tests.support.schedulers.pools import BOOT_S, IDLE_S, JOIN_S, PoolWorld, items

HAS_VOLUME = VolumeInventory(volumes={"v": VolumeCopy()})


@pytest.mark.parametrize(("history", "lease_s"), [("", 5 * REPORT_S), ("another-id/1.00000000", 10)])
def test_a_restored_journal_stops_no_machine_before_its_agent_has_reported(history, lease_s):
    w = with_machines(1)
    w.change_pool(size=2)
    w.run(1)
    joined, requested = w.requests
    w.change_pool(size=0)
    w.restore(history)
    w.lists(joined, requested, "later")
    w.run(lease_s)
    w.disconnect(joined)
    w.run(10 * JOIN_S)
    assert set(w.machines(MachineState.UNKNOWN)) == {joined, requested, "later"} and w.acts()[-1] == "KEEP"
    w.connect(joined), w.join(requested), w.join("later")
    w.run(REPORT_S - 1)
    w.put(keys.inventory(C, requested), HAS_VOLUME)
    w.run(2)
    assert w.machines() == w.machines(MachineState.JOINED) == [requested]
    assert set(w.machines(MachineState.GONE)) == {joined, "later"}


def test_a_restore_reaches_every_machine_and_a_new_node_is_none():
    w = PoolWorld(size=60)
    w.history = "main/1.00000000"
    w.run(1)
    w.history = "main/1.00000000,2.00000000"
    w.restart()
    w.run(1)
    assert len(w.machines(MachineState.REQUESTED)) == 60
    w.restore()
    w.run(1)
    assert len(w.machines(MachineState.UNKNOWN)) == len(w.requests) == 60


def test_a_machine_without_a_record_is_adopted_even_in_a_deleted_pool():
    w = PoolWorld()
    w.must(Offer((Delete(Kind.POOL.key("p")),)))
    w.join("late")
    w.lists("late", "vanishes")
    w.lists("late")
    w.run(REPORT_S + 1)
    assert w.state.instance(C, "late").status is InstanceStatus.INACTIVE
    assert not w.scan(Kind.POOL_STATUS.key(C))


def test_a_deleted_pool_remembers_a_machine_that_may_still_start():
    w = PoolWorld(size=1)
    w.run(1)
    w.must(Offer((Delete(Kind.POOL.key("p")),)))
    w.run(ENDED_KEEP_S - 1)
    assert w.machines(MachineState.GONE) == w.requests
    w.run(2)
    assert not w.scan(Kind.POOL_STATUS.key(C))


def test_a_machine_that_its_provider_has_lost_makes_way_and_is_not_stopped():
    w = with_machines(1, maximum=1)
    [lost] = w.requests
    w.put(keys.volume(C, "v"), VolumeHome(name="v", instance=lost))
    w.lists()
    assert not w.record(lost).is_missing, "its agent shows that the list is wrong"
    w.disconnect(lost)
    w.submit("j", w.step(run={"capacity_provider_strategy": items("p")}))
    w.run(2 * JOIN_S)
    assert "at its maximum" in w.why("j")
    w.lists()
    assert "can grow" in w.why("j") and w.acts()[-1] == "KEEP"
    w.run(BOOT_S + 1)
    assert w.running("j") and lost in w.machines()
    w.lists(*w.requests)
    assert not w.record(lost).is_missing


def test_a_missing_machine_counts_again_once_its_agent_is_back():
    w = with_machines(1, maximum=1)
    [lost] = w.requests
    w.disconnect(lost)
    w.lists()
    w.connect(lost)
    for number in range(10):
        w.submit(f"j{number}", w.step(run={"capacity_provider_strategy": items("p")}))
    w.run(BOOT_S + 1)
    assert w.requests == [lost] and not w.record(lost).is_missing


def test_a_lost_machine_is_not_replaced_for_a_task_that_nothing_restarts():
    w = with_machines(1)
    w.must(placing(w, w.requests[0]))
    w.disconnect(w.requests[0])
    w.run(10 * JOIN_S)
    assert len(w.requests) == len(w.machines()) == 1


def test_a_lost_machine_that_stays_gets_one_replacement_for_its_services_task():
    w = with_machines(1)
    w.must(placing(w, w.requests[0]))
    w.service("web", 1)
    w.run(5)
    w.must(placing(w, w.machine(1), "elsewhere"))
    w.disconnect(w.requests[0])
    w.run(10 * JOIN_S)
    assert len(w.requests) == len(w.machines()) == 2


@pytest.mark.parametrize("is_deregistered", [True, False])
@pytest.mark.parametrize("held", ["a gang's output", "an unreadable volume", "a volume without a home"])
def test_data_keeps_a_machine_that_is_lost_or_deregistered(held, is_deregistered):
    w = with_machines(2)
    name = w.requests[0]
    if held == "a gang's output":
        w.script = lambda task: (1 if task.instance == name else inf, {"exit_code": 0, "output_bytes": 5})
        w.submit("j", w.step(count=2, slots=4, gang=True, directories=True))
    elif held == "an unreadable volume":
        w.must(Offer((Put(keys.volume(C, "v"), b"damaged"),)))
    else:
        w.put(keys.inventory(C, name), HAS_VOLUME)
    w.run(5)
    w.disconnect(name)
    if is_deregistered:
        w.set_status(name, InstanceStatus.INACTIVE)
    w.run(JOIN_S + IDLE_S)
    assert name in w.machines()
