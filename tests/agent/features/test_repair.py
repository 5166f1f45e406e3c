"""The loop that repairs the machine's network, and the facts that an agent is built from."""

import errno
import socket
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
import trio
from trio.testing import MockClock

from agent import main
from agent.control.presence import Foreign, SubnetTaken
from agent.decide.subnets import AUTO
from agent.features import host
from agent.features.host import ADDRESS, HostChanged, HostFacts, changes
from agent.net.repair import FAILURES_MAX, REPAIR_S, keep_repaired
from balancer import address
from journal.program.logs import get_logger
from journal.program.skeleton import Program
from tests.support.signals import despite_sigterm
from tests.support.waiting import eventually

LOCAL = ["127.0.0.1:1"]


class Troubles(dict[str, str]):
    def set(self, why: str, *, source: str, takes_processes: bool = False) -> None:
        self[source] = why


async def test_only_a_repair_that_keeps_failing_makes_the_agent_not_ready(autojump_clock: MockClock) -> None:
    fails = [True, False, *[True] * FAILURES_MAX, False, False]
    troubles, seen = Troubles(), []

    async def step() -> None:
        seen.append(troubles.get("network", ""))
        if fails and fails.pop(0):
            raise OSError(errno.EIO, "`ip link add`: refused")

    with trio.move_on_after(10 * REPAIR_S):
        await keep_repaired(step, source="network", set_trouble=troubles.set, log=get_logger())
    why = "the network cannot be repaired: `ip link add`: refused"
    assert seen[: FAILURES_MAX + 4] == [*[""] * (FAILURES_MAX + 2), why, ""]


def test_a_fact_has_changed_if_it_is_new_or_different_but_not_if_it_is_unreadable() -> None:
    assert changes({ADDRESS: "10.0.0.1"}, {}) == changes({ADDRESS: ""}, {ADDRESS: ""}) == []
    assert changes({}, {ADDRESS: "10.0.0.1"}) == ["the machine's address is 10.0.0.1 (was unknown)"]
    assert changes({"x": "1"}, {"x": ""}) == ["x is none (was 1)"]


async def test_an_agent_is_built_again_once_its_port_is_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(host, "LOOK_S", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as holder:
        facts = HostFacts(LOCAL, f"127.0.0.1:{holder.getsockname()[1]}", None)
        await facts.read()

        def release(why: str, *, source: str, takes_processes: bool = False) -> None:
            assert not why
            holder.close()

        with trio.fail_after(60), pytest.raises(HostChanged, match="port is available"):
            await facts.watch(release, False, lambda: False)
        assert holder.fileno() == -1


async def test_an_agent_is_not_built_again_while_its_machine_shuts_down() -> None:
    facts = HostFacts(LOCAL, "off", None, built_from={ADDRESS: "192.0.2.1"})
    with trio.fail_after(60):
        with pytest.raises(HostChanged, match=r"address is none \(was 192.0.2.1\)"):
            await facts.watch(Troubles().set, False, lambda: False)
        await facts.watch(Troubles().set, False, lambda: True)


@pytest.mark.parametrize(
    "reason", [HostChanged("its address"), SubnetTaken("by another"), Foreign("restored", has_followed=True)]
)
async def test_a_signal_ends_an_agent_that_is_closing_to_be_built_again(tmp_path: Path, monkeypatch, reason):
    signalled = [False, True]

    async def run(program: Program, *_: object) -> None:
        if signalled.pop(0):
            program.stop()
        raise reason

    monkeypatch.setattr(main, "_run", run)
    monkeypatch.setattr(main, "succeed", AsyncMock(return_value=True))
    await main._run_in_folder(main.AgentOptions(endpoints=tuple(LOCAL), folder=tmp_path, task_subnet=AUTO))
    assert not signalled


async def test_a_signal_ends_an_agent_whose_move_completes_all_the_same(tmp_path: Path, monkeypatch) -> None:
    run = AsyncMock(side_effect=[Foreign("restored", has_followed=True), AssertionError("built again")])
    monkeypatch.setattr(main, "_run", run)
    monkeypatch.setattr(main, "succeed", despite_sigterm(True))
    await main._run_in_folder(main.AgentOptions(endpoints=tuple(LOCAL), folder=tmp_path))
    run.assert_awaited_once()


async def test_a_balancer_opens_its_port_once_it_can(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(address, "LOOK_S", 0.01)
    ports, served = [], []

    async def serve(sockets: list[trio.SocketListener]) -> None:
        served.extend(sockets)

    async with trio.open_nursery() as nursery:
        with socket.create_server(("127.0.0.1", 0)) as holder:
            listen = f"127.0.0.1:{holder.getsockname()[1]}"
            await nursery.start(
                address.follow_address, listen, LOCAL, serve, lambda _, port: ports.append(port), get_logger()
            )
        await eventually(lambda: served)
        nursery.cancel_scope.cancel()
    assert (ports[0], ports[-1]) == ("", listen)
