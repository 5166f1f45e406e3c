"""A command's timeout is for each answer of the journal, where the amount to read has no bound."""

from contextlib import aclosing, nullcontext
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
import trio

from journal.client import SnapshotPage
from journal.client.router import Counters
from journal.errors import Unavailable
from synod.cli.common import Target, load_state, loading, with_journal
from synod.cli.failures import CommandFailed
from synod.cli.in_process import _Local
from synod.testing.sim.determinism import jumping_clock

TARGET = Target(("a:1",), None, 10, False)


@pytest.fixture
def journal(monkeypatch):
    client = SimpleNamespace(counters=Counters())
    monkeypatch.setattr(trio, "run", partial(trio.run, clock=jumping_clock()))
    monkeypatch.setattr("synod.cli.common.connect", lambda *_, **__: nullcontext(client))
    return client


def load(journal, *pauses_s):
    async def pages():
        for number, pause_s in enumerate(pauses_s, 1):
            await trio.sleep(pause_s)
            yield SnapshotPage(revision=7, items=[], first=number == 1, last=number == len(pauses_s))

    journal.tail = lambda *_, **__: aclosing(pages())
    return load_state(TARGET)


def test_a_state_loads_for_as_long_as_its_pages_come(journal):
    assert load(journal, 9, 9, 9).revision == 7


def test_a_page_that_does_not_come_ends_the_command(journal):
    with pytest.raises(CommandFailed, match="within 10 s"):
        load(journal, 9, 11)


def test_an_excerpt_may_take_longer_than_the_timeout(journal, monkeypatch):
    monkeypatch.setattr("cluster.excerpt.Excerpt.open", AsyncMock())

    async def read_slowly(_excerpt):
        await trio.sleep(60)

    async def show(_client):
        await _Local(journal, TARGET, None, None, None).narrow("default", read_slowly)
        return "done"

    assert with_journal(TARGET, show) == "done"


@pytest.mark.parametrize("during", [nullcontext, loading])
def test_a_transfer_extends_the_deadline_by_its_own_time(journal, during):
    async def read_then_wait(seconds, _client):
        with during():
            for _ in range(100):
                journal.counters.transfer_s += 1
                await trio.sleep(1)
        await trio.sleep(seconds)
        return "done"

    assert with_journal(TARGET, partial(read_then_wait, 10)) == "done"
    with pytest.raises(CommandFailed, match="timed out"):
        with_journal(TARGET, partial(read_then_wait, 20))


def test_a_call_that_fails_at_the_deadline_gives_one_error(journal):
    async def fail_late(_client):
        with trio.CancelScope(shield=True):
            await trio.sleep(60)
        raise Unavailable("no node answered")

    with pytest.raises(Unavailable):
        with_journal(TARGET, fail_late)
