"""The Identity service at a node whose own clock is not the journal's."""

import time

import pytest
import trio

from journal.errors import PermissionDenied, Unavailable
from journal.model.clocks import Bounds
from journal.rpc.client import identity as client
from journal.security.authority import LIFE, Authority
from journal.security.credentials import OWN, Credentials
from journal.security.identity import Role, identity
from journal.security.keyring import Keyring
from journal.security.lifetime import DAY_S
from journal.security.records import issued_key, read_issued
from journal.security.registrar import Registrar
from tests.journal.rpc.harness import CLUSTER, guest
from tests.journal.rpc.server.test_identity import (
    create_token,
    initialized_node,
    join,
    refresh,
    rotation_step,
)

pytestmark = pytest.mark.slow


def set_journal_time(here, earliest_days, latest_days=None):
    days = earliest_days, earliest_days if latest_days is None else latest_days
    here.node.journal_clock.bounds = lambda: Bounds(*(time.time() + count * DAY_S for count in days))


async def renew(here, who):
    await trio.to_thread.run_sync(client.renew, who, [here.endpoint])


@guest
async def test_certificate_is_not_replaced_by_one_that_is_not_valid(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here))
        before = (agent.folder / OWN).read_bytes()
        for days in (2, -100):
            set_journal_time(here, days)
            with pytest.raises(client.ClocksDisagree, match="check the clocks"):
                await renew(here, agent)
        assert (agent.folder / OWN).read_bytes() == before
        set_journal_time(here, 0.6)  # the largest difference between a time zone and UTC
        await renew(here, agent)


@guest
async def test_tokens_certificates_and_rotations_go_by_the_journals_time(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        set_journal_time(here, 0.5)
        with pytest.raises(PermissionDenied, match="was valid until"):
            await join(here, tmp_path / "agent", await create_token(here))
        set_journal_time(here, -30)
        agent = await join(here, tmp_path / "agent", await create_token(here, name="a", life_s=-DAY_S))
        assert agent.expires_at == pytest.approx(time.time() + 60 * DAY_S, abs=600)
        await rotation_step(here)
        newest: Authority = [*Keyring(here.home).authorities().values()][-1]
        assert newest.expires_at == pytest.approx(time.time() + 3_620 * DAY_S, abs=600)
        await refresh(here, Credentials(here.home))
        assert "agent/a" in (await rotation_step(here)).waits_for
        set_journal_time(here, 61)
        assert "agent/a" not in (await rotation_step(here)).waits_for


@guest
async def test_in_doubt_a_certificate_is_valid_by_both_clocks_or_is_refused(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        agent = await join(here, tmp_path / "agent", await create_token(here))
        set_journal_time(here, -10, 10)
        await renew(here, agent)
        assert all(agent.life.includes(time.time() + days * DAY_S) for days in (-10, 10 + LIFE.days - 1))
        set_journal_time(here, 0, 365)
        with pytest.raises(Unavailable, match="365 days ahead of another's"):
            await trio.to_thread.run_sync(client._ask, agent, here.endpoint, *renewal_of(agent))


def renewal_of(who):
    public_key = client.new_key()[1]
    return client.methods.RENEW, client.pb.RenewRequest(
        public_key=public_key, certificate=client._certificate_of(who)
    )


@guest
async def test_nodes_certificate_from_a_fast_clock_is_recorded_so_that_a_revocation_covers_it(tmp_path):
    async with initialized_node(tmp_path / "node-1") as here:
        ahead_s = time.time() + DAY_S / 2
        Registrar(here.home).write(
            identity(CLUSTER, Role.NODE, "2"), (), tmp_path / "2", Bounds(ahead_s, ahead_s)
        )
        node = Credentials(tmp_path / "2")
        assert await refresh(here, node)
        assert not await refresh(here, node)
        recorded = read_issued(here.node.space.get(issued_key("node/2")).value)
        assert recorded.serial == Credentials(node.folder).serial
