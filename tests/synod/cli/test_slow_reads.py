"""A command's timeout is for each answer of the journal, where the amount to read has no bound."""

from contextlib import aclosing
from types import SimpleNamespace

import pytest
import trio

from journal.client import SnapshotPage
from synod.cli.common import open_feed
from synod.cli.failures import CommandFailed


async def load(*pauses_s):
    async def pages():
        for number, pause_s in enumerate(pauses_s, 1):
            await trio.sleep(pause_s)
            yield SnapshotPage(revision=7, items=[], first=number == 1, last=number == len(pauses_s))

    journal = SimpleNamespace(tail=lambda *_, **__: aclosing(pages()))
    async with open_feed(journal, SimpleNamespace(timeout_s=10)) as feed:
        return feed.state


async def test_a_state_loads_for_as_long_as_its_pages_come(autojump_clock):
    assert (await load(9, 9, 9)).revision == 7


async def test_a_page_that_does_not_come_ends_the_command(autojump_clock):
    with pytest.raises(CommandFailed, match="within 10 s"):
        await load(9, 11)
