"""The DNS server on real sockets, before a resolver of the test's own."""

from dataclasses import replace
from ipaddress import IPv4Interface
from pathlib import Path

import dns.asyncquery
import dns.flags
import dns.message
import dns.rcode
import pytest
import structlog
import trio

from agent.control.presence import AgentError
from agent.decide.model import LocalTask
from agent.decide.resolvers import Resolvers
from agent.dns import server, upstream
from agent.dns.listening import Listening, parse_server
from agent.dns.wire import read_query
from agent.options import AgentOptions
from cluster.records import NetworkMode
from synod.local.state import free_ports
from tests.names.world import BEYOND, JOB, MAIN, TASK, Beyond, C, World

HERE, NEIGHBOUR, STRANGER = "127.0.0.1", "127.0.0.2", "127.0.0.9"
DEADLINE_S = 60


class Served:
    def __init__(self):
        world = World()
        world.run("a")
        self.names, self.beyond = world.state.names, Beyond()
        self.port, self.upstream, self.dead = free_ports(3)

    async def ask(self, name, by="udp", source=HERE):
        query = dns.message.make_query(name, "A")
        reply = await getattr(dns.asyncquery, by)(query, HERE, DEADLINE_S, self.port, source)
        if reply.answer:
            return reply.answer[0][0].address
        return "truncated" if reply.flags & dns.flags.TC else dns.rcode.to_text(reply.rcode())


@pytest.fixture
async def served(monkeypatch):
    monkeypatch.setattr(upstream, "ASK_S_MAX", DEADLINE_S)
    monkeypatch.setattr(server, "FORWARDS_MAX", 2)
    it = Served()
    with Listening(structlog.get_logger()) as listening:
        await listening.at((HERE, it.port))
        beyond = upstream.Upstream(
            [(HERE, port) for port in (it.port, it.dead, it.upstream)], listening.addresses
        )
        made = server.DnsServer(lambda: it.names, C, beyond, [IPv4Interface(f"{HERE}/30")])
        async with trio.open_nursery() as nursery:
            await nursery.start(it.beyond.serve, HERE, it.upstream)
            nursery.start_soon(made.serve, listening.sockets)
            yield it
            nursery.cancel_scope.cancel()


@pytest.mark.parametrize("by", ["udp", "tcp"])
async def test_only_others_names_are_forwarded_and_only_for_this_machine(served, by):
    assert (
        await served.ask("web.shop.test", by) == await served.ask("web.shop.test", by, STRANGER) == "10.0.0.1"
    )
    assert await served.ask("none.shop.test", by) == "NXDOMAIN"
    assert await served.ask("www.example", by, STRANGER) == "REFUSED"
    assert served.beyond.asked == []
    assert await served.ask("www.example", by) == BEYOND
    assert await served.ask("none.invalid", by) == "NXDOMAIN"
    assert await served.ask("big.example", by) == {"udp": "truncated", "tcp": BEYOND}[by]


async def test_a_reply_with_another_id_or_question_is_passed_over(served):
    assert await served.ask("forged.example") == BEYOND


async def test_no_name_is_denied_before_the_journal_was_heard(served):
    served.names = None
    assert (await served.ask("web.shop.test"), await served.ask("www.example")) == ("SERVFAIL", BEYOND)


async def test_a_client_that_has_its_share_holds_up_nobody_else(served):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(served.ask, "silent.example")
        while not served.beyond.asked:
            assert await served.ask("web.shop.test") == "10.0.0.1"
        assert await served.ask("www.example") == "SERVFAIL"
        assert await served.ask("www.example", source=NEIGHBOUR) == BEYOND
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("sent", [b"", b"\xff\xffab", b"\0\0"])
async def test_a_connection_that_asks_nothing_is_closed(served, monkeypatch, sent):
    monkeypatch.setattr(server, "IDLE_S_MAX", 0.05)
    async with await trio.open_tcp_stream(HERE, served.port) as stream:
        await stream.send_all(sent)
        assert await stream.receive_some() == b""


async def test_a_port_that_is_taken_is_named(served):
    with (
        Listening(structlog.get_logger()) as other,
        pytest.raises(AgentError, match=f"{served.port}: Address"),
    ):
        await other.at((HERE, served.port))


async def test_the_machines_resolvers_are_read_again(tmp_path, mock_clock):
    file = tmp_path / "resolv.conf"
    beyond = upstream.Upstream([], {(HERE, 53)}, file)
    assert beyond.servers() == []
    file.write_text(f"# nameserver x\nnameserver {HERE}\nnameserver 192.0.2.53\n")
    mock_clock.jump(upstream.READ_AGAIN_S)
    assert beyond.servers() == [("192.0.2.53", 53)]


async def test_resolvers_that_fail_are_a_problem_until_one_responds(tmp_path, nursery, monkeypatch):
    monkeypatch.setattr(upstream, "ASK_S_MAX", DEADLINE_S)
    (port,) = free_ports(1)
    data = dns.message.make_query("www.example", "A").to_wire()
    late, none = upstream.Upstream([(HERE, port)], []), upstream.Upstream([], [], tmp_path / "resolv.conf")
    for each, problem in (
        (late, "no resolver responds (127.0.0.1)"),
        (none, "resolv.conf names no resolver"),
    ):
        assert await each.problem() == "", "nobody has needed it"
        assert await each.ask(read_query(data), data, by_tcp=False) is None
        assert problem in await each.problem()
    await nursery.start(Beyond().serve, HERE, port)
    assert await late.problem() == ""


def test_addresses():
    good = ["8600", "10.0.0.1", "10.0.0.1:54", "::1", "[::1]:54"]
    assert list(map(parse_server, good)) == [
        (HERE, 8600),
        ("10.0.0.1", 53),
        ("10.0.0.1", 54),
        ("::1", 53),
        ("::1", 54),
    ]
    for bad in ("", "0", "70000", "on", "0.0.0.0:53", "10.0.0.1:", "10.0.0.1:²"):
        with pytest.raises(ValueError, match=f"^dns: .*{bad!r}"):
            AgentOptions(endpoints=("a:1",), folder=Path(), dns=bad).validate()


@pytest.mark.parametrize(
    ("mode", "told"), [("host", ("m",)), ("bridge", ("b",)), ("none", ()), ("awsvpc", ())]
)
def test_a_definitions_own_servers_win(mode, told):
    containers = (MAIN, replace(MAIN, name="own", dns_servers=("x",)))
    definition = replace(JOB, network_mode=NetworkMode(mode), container_definitions=containers)
    local = LocalTask(id="t", task=TASK, revision=1, definition=definition)
    given = Resolvers(machine="m", bridge="b", own="o").given_to(local)
    assert [each.dns_servers for each in given.containers] == [told, ("x",)]
