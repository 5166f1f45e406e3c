"""The process that answers while an agent is away, and how agents take turns with it."""

import socket
from contextlib import asynccontextmanager
from dataclasses import replace
from ipaddress import IPv4Interface, IPv4Network

import dns.asyncquery
import dns.message
import psutil
import pytest
import structlog
import trio

from agent.decide.blocks import Block
from agent.dns import handover
from agent.dns.listening import LOOPBACK, Listening
from agent.dns.server import DnsServer
from agent.dns.standby import Predecessor, Standby
from agent.dns.updates import Replica, Setting, pack
from agent.dns.upstream import Upstream
from cluster import keys
from cluster.keys import Kind
from cluster.records.names import Endpoint
from journal.commits import Change, Commit
from synod.local.state import free_ports
from tests.names.world import BEYOND, SHOP, WEB, Beyond, C
from tests.support.waiting import eventually

HERE = "127.0.0.1"
DEADLINE_S = 60
ENDPOINT = Kind.ENDPOINT.key(WEB.id, "e")


def names_with(address):
    return {
        keys.namespace(SHOP.id): SHOP.pack(),
        keys.registry(WEB.id): WEB.pack(),
        ENDPOINT: Endpoint(id="e", address=address).pack(),
    }


def arguments_of(process):
    try:
        return process.cmdline()
    except psutil.Error:  # it has exited since it was listed
        return []


class Machine:
    """Its agents are those parts of one that deal with a stand-in."""

    def __init__(self, folder):
        self.folder = folder / ("longer-than-the-address-of-a-socket" * 3)
        self.folder.mkdir()
        self.port, self.upstream = free_ports(2)
        self.setting = Setting(
            cluster=C, upstreams=((HERE, self.upstream),), local=(LOOPBACK,), has_tasks=True
        )
        self.names = names_with("10.0.0.1")

    @asynccontextmanager
    async def agent(self):
        connection, inherited = await trio.to_thread.run_sync(handover.connect, self.folder) or (None, [])
        with Listening(structlog.get_logger(), inherited) as listening:
            listening.callback((predecessor := Predecessor(connection)).close)
            await listening.at((HERE, self.port))
            async with trio.open_nursery() as nursery:
                yield Standby(self.folder, listening.sockets, predecessor, lambda: self.setting, self.records)
                nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def keeping(self, standby):
        before = self.socket_file()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(standby.keep)
            await eventually(lambda: self.socket_file() != before)
            yield
            await trio.testing.wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()

    def records(self):
        return {key: (value, 1) for key, value in self.names.items()}

    def socket_file(self):
        return [file.stat().st_ino for file in self.folder.glob(handover.SOCKET)]

    def stand_ins(self):
        return [child for child in psutil.Process().children() if str(self.folder) in arguments_of(child)]

    async def ask(self, name="web.shop.test", by="udp"):
        reply = await getattr(dns.asyncquery, by)(
            dns.message.make_query(name, "A"), HERE, DEADLINE_S, self.port
        )
        return reply.answer[0][0].address if reply.answer else None


@pytest.fixture
async def machine(tmp_path):
    machine = Machine(tmp_path)
    yield machine
    handover.dismiss(machine.folder)
    await eventually(lambda: not machine.stand_ins())


@pytest.mark.slow
async def test_names_resolve_between_agents_as_the_last_one_knew_them(machine, nursery):
    await nursery.start(Beyond().serve, HERE, machine.upstream)
    async with machine.agent() as first, machine.keeping(first):
        machine.names = names_with("10.0.0.2")
        first.note(Commit(2, 2, 0, b"", 0, "", (Change(ENDPOINT, machine.names[ENDPOINT], 0),)))
    assert (await machine.ask(), await machine.ask(by="tcp")) == ("10.0.0.2", "10.0.0.2")
    assert await machine.ask("www.example") == BEYOND
    assert (machine.folder / handover.SOCKET).stat().st_mode & 0o077 == 0, "tasks must not get the sockets"
    (old,) = machine.stand_ins()

    async with machine.agent() as second:
        assert await machine.ask() == "10.0.0.2", "it goes on until the agent has heard the journal"
        second.predecessor.relieve()
    assert (await machine.ask(), await machine.ask(by="tcp")) == ("10.0.0.2", "10.0.0.2")

    machine.names = names_with("10.0.0.3")
    async with machine.agent() as third, machine.keeping(third):
        await eventually(lambda: old not in machine.stand_ins())
    assert await machine.ask() == "10.0.0.3"

    handover.dismiss(machine.folder)
    with socket.socket(type=socket.SOCK_DGRAM) as free:
        free.bind((HERE, machine.port))


async def test_an_agent_without_tasks_has_no_stand_in_and_leaves_none(machine):
    machine.setting = replace(machine.setting, has_tasks=False)
    async with machine.agent() as standby, trio.open_nursery() as nursery:
        nursery.start_soon(standby.keep)
        await trio.testing.wait_all_tasks_blocked()
        assert not machine.stand_ins()
        machine.setting = replace(machine.setting, has_tasks=True)
        standby.wake()
        await eventually(lambda: machine.socket_file() and machine.stand_ins())
        machine.setting = replace(machine.setting, has_tasks=False)
        nursery.cancel_scope.cancel()
    await eventually(lambda: not machine.stand_ins())


async def test_a_stand_in_that_is_killed_is_noticed(machine):
    async with machine.agent() as standby:
        with pytest.RaisesGroup(pytest.RaisesExc(OSError, match="it has exited")):
            async with machine.keeping(standby):
                (await eventually(machine.stand_ins))[0].kill()
                await eventually(lambda: not machine.stand_ins())
                standby.wake()
                await trio.sleep_forever()


async def test_a_query_that_was_read_is_answered_although_the_server_stops(machine, monkeypatch):
    monkeypatch.setattr("agent.dns.server.DRAIN_S_MAX", DEADLINE_S)
    serving = trio.CancelScope()

    class Slow(Upstream):
        async def ask(self, _query, data, *, by_tcp):
            serving.cancel()
            await trio.testing.wait_all_tasks_blocked()
            return next(Beyond().replies(data, by_tcp=by_tcp))

    async def serve(sockets):
        with serving:
            await DnsServer(lambda: None, C, Slow([], []), [LOOPBACK]).serve(sockets)

    async with machine.agent() as standby, trio.open_nursery() as nursery:
        nursery.start_soon(serve, standby.sockets)
        assert await machine.ask("www.example") == BEYOND


def test_updates_add_up_and_one_that_is_cut_short_changes_nothing():
    block = Block(IPv4Network("10.5.0.64/26"), frozenset({"a", "b"}), is_cut_off=True)
    setting = Setting(
        cluster=C, upstreams=(("::1", 5),), local=(IPv4Interface("10.5.0.1/24"),), blocks=(block,)
    )
    replica = Replica()
    replica.feed(pack(setting, list(names_with("10.0.0.1").items()), is_whole=True))
    deletion = pack(Setting(), [(ENDPOINT, None)], is_whole=False)
    replica.feed(deletion[:-1])
    assert replica.setting == setting and replica.state.names.endpoints(WEB.id)
    replica.feed(deletion[-1:])
    assert replica.state.names.registries and not replica.state.names.endpoints(WEB.id)
    replica.feed(pack(setting, [], is_whole=True))
    assert not replica.state.names.registries
