"""An agent and the holds of balancers: what waits for them, and for how long."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest
import trio

from agent.decide.actions import Start
from agent.decide.admission import Host, Room
from agent.decide.model import ContainerState, Phase
from agent.decide.network import Found, Network, pick
from agent.decide.reconcile import reconcile
from agent.decide.traffic import MARGIN_S, Held, Traffic
from agent.decide.view import View
from agent.decide.volumes import Unfit
from agent.docker.ports import pick_ports
from agent.docker.spec import _port_bindings
from agent.process.spec import bind_ports
from cluster import keys
from cluster.ops import stop_task
from cluster.records import (
    ContainerDefinition,
    ContainerStatus,
    LastStatus,
    NetworkBinding,
    NetworkMode,
    PortMapping,
    RestartPolicy,
    SeenTarget,
    SeenTargets,
    TargetState,
    TaskStatus,
)
from journal.offers import Delete, Offer, Put
from synod.local.state import free_ports
from tests.agent.world import CLUSTER, memory_runtime, world
from tests.support.agent.processes import local_task


def hold(port=80, **fields):
    target = SeenTarget(group="g", state=TargetState.HEALTHY, address="10.5.1.2", port=port, drain_s=20)
    return SeenTargets(service="web", targets=(target,), **fields)


async def test_a_stop_waits_for_every_balancer_but_not_beyond_the_delay(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        agent = await here.start_agent(runtime)
        await here.until_connected()
        tasks = [await here.run_one(await here.define(), seed) for seed in (1, 2)]
        for task in tasks:
            view = await here.until_status(task, "RUNNING")
            held = [keys.seen_targets(CLUSTER, "i-a", task, name) for name in "ab"]
            await here.journal.offer(Offer(tuple(Put(key, hold().pack()) for key in held)))
            await stop_task(here.journal, view, now=1.0)
        await trio.sleep(1)
        await agent.kill()
        await here.start_agent(runtime)
        began = trio.current_time()
        for key in held:
            await trio.sleep(3)
            assert not any(view.stopped for view in (await here.now()).tasks(CLUSTER))
            await here.journal.offer(Offer((Delete(key),)))
        await here.until_status(tasks[1], "STOPPED")
        assert trio.current_time() - began < 10
        await here.until_status(tasks[0], "STOPPED")
        assert trio.current_time() - began == pytest.approx(20 + MARGIN_S, abs=1)


async def test_a_held_port_is_kept_from_others_even_by_an_agent_that_starts_anew(tmp_path, autojump_clock):
    (port,), key, reserved = free_ports(1), keys.seen_targets(CLUSTER, "i-a", "long-gone", "edge"), []
    async with world(tmp_path) as here:
        runtime = memory_runtime()
        runtime.on_start = lambda local, _container: reserved.append(local.reserved())
        await here.journal.offer(Offer((Put(key, hold(port).pack()),)))
        agent = await here.start_agent(runtime)
        await here.until_connected()
        await here.until_status(await here.run_one(await here.define(), 1), "RUNNING")
        mappings = (PortMapping(container_port=80, host_port=port),)
        task = await here.run_one(
            await here.define(ContainerDefinition(name="main", command=("x",), port_mappings=mappings))
        )
        state = await here.until(lambda state: (view := state.task(CLUSTER, task)) and view.status)
        assert "balancer edge may still send there" in state.task(CLUSTER, task).status.containers[0].reason
        await agent.kill()
        await here.start_agent(runtime)
        await trio.sleep(5)
        assert reserved == [{port}]
        await here.journal.offer(Offer((Delete(key),)))
        await here.until_status(task, "RUNNING")


def test_a_fixed_port_may_pass_to_the_same_service():
    local = local_task("x")
    local = replace(local, task=replace(local.task, ports=(80,), group="service:web"))
    assert Host(Room(ports_held={80: [Held("edge", "web")]})).lacks(local) is None
    assert Host(Room(ports_held={80: [Held("edge", "shop")]})).lacks(local)


def test_a_port_is_reserved_from_its_report_until_the_tail_brings_its_end():
    traffic, bindings = Traffic(), (NetworkBinding(container_port=80, host_port=40_000),)
    main = ContainerStatus(name="main", last_status=LastStatus.RUNNING, network_bindings=bindings)
    ended = TaskStatus(last_status=LastStatus.STOPPED)
    for status in (TaskStatus(last_status=LastStatus.RUNNING, containers=(main,)), ended):
        traffic.publish("t", status)
        assert traffic.ports() == {40_000}
    traffic.hear_status("t", ended)
    assert not traffic.ports()


def test_a_task_with_its_own_address_reserves_that_and_no_port():
    traffic = Traffic()
    traffic.hear_hold("t", "edge", hold(has_own_address=True))
    network = Network(name="n", subnet=IPv4Network("10.5.1.0/24"), is_open=True)
    found = Found(links={}, routes={}, rules={})
    assert (pick(network, found, "u", 0, 1), pick(network, found, "u", 0, 1, traffic.addresses())) == (2, 3)
    assert not traffic.ports()


def test_no_runtime_gives_a_reserved_port():
    local = local_task("x", port_mappings=(PortMapping(container_port=80),))
    (main,), full = local.containers, replace(local, reserved=lambda: frozenset(range(65_536)))
    with pytest.raises(OSError, match="no free tcp port"):
        bind_ports(full, main)
    with pytest.raises(Unfit, match="no free tcp port"):
        pick_ports(full, main)
    picked = pick_ports(replace(local, reserved=lambda: frozenset({1})), main)
    assert _port_bindings(main, picked) == {"80/tcp": [{"HostPort": str(picked["80/tcp"])}]}


def starts(local, **known):
    actions = reconcile(View(local={local.id: local}, **known)).actions
    return any(isinstance(action, Start) for action in actions)


@pytest.mark.parametrize("host_port", [0, 8080])
def test_only_a_restart_that_picks_a_port_waits_for_the_journal(host_port):
    mappings = (PortMapping(container_port=80, host_port=host_port),)
    local = local_task("x", port_mappings=mappings, restart_policy=RestartPolicy(enabled=True))
    ended = {
        (local.id, "main"): ContainerState(phase=Phase.STOPPED, started_at=0, stopped_at=900, exit_code=1)
    }
    assert starts(local, containers=ended, desired=None) is bool(host_port)
    assert starts(local, containers=ended, desired={})


def test_no_address_is_taken_or_let_go_before_the_journal_was_heard():
    local, traffic = local_task("x"), Traffic()
    local = replace(local, definition=replace(local.definition, network_mode=NetworkMode.AWSVPC))
    assert not starts(local, desired=None) and starts(local, desired={})
    assert traffic.may_reach("10.5.1.2")
    traffic.clear()
    assert not traffic.may_reach("10.5.1.2")
