"""An agent whose certificate is not accepted says so and ends: it waits for no other journal to adopt it."""

from pathlib import Path
from types import SimpleNamespace

from agent.control.presence import AgentError, Foreign, Presence
from agent.control.succession import succeed
from agent.host.folder import AgentFolder
from cluster import offers
from cluster.records import Succession
from journal.client import connect
from journal.connection import NotTrusted
from journal.errors import WrongCluster
from journal.security.access import Access, terms
from journal.security.authority import Authority
from journal.security.credentials import Tls
from tests.journal.rpc.harness import CLUSTER, Log, guest, served
from tests.journal.rpc.secure import made


def test_an_agent_that_is_not_trusted_does_not_look_for_a_successor():
    connected = SimpleNamespace(folder=SimpleNamespace(identity=SimpleNamespace(journal="a")), connected_at=1)
    fault = Presence.foreign(connected, NotTrusted("its certificate has expired"))
    assert type(fault) is AgentError and str(fault) == "its certificate has expired"
    assert type(Presence.foreign(connected, WrongCluster("this is b"))) is Foreign


def test_an_agent_that_joined_the_new_cluster_finds_there_whose_place_it_takes(tmp_path: Path):
    """It followed the old one: its folder is moved by what the new one says to its identity."""
    authority = Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    access = Access(made(tmp_path / "identity", authority), Tls.REQUIRE)
    folder = AgentFolder.open(tmp_path / "a1", "default", "a1")
    folder.update(journal="old", history="old/1.01020304")

    @guest
    async def run():
        async with served(access=Access(node, Tls.REQUIRE)) as here:
            log = Log().logger
            assert not await succeed((here.endpoint,), folder, access, log, waits=False)
            async with connect(here.endpoint, **terms(access)) as journal:
                await journal.offer(offers.succeed("old", Succession(successor=CLUSTER)))
            assert await succeed((here.endpoint,), folder, access, log, waits=False)

    run()
    assert folder.identity.journal == CLUSTER
    folder.close()
