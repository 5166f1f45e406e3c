"""The recording of a node's history survives a dropped connection, and nothing worse."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from journal.errors import Unavailable
from synod.history.client import TAIL_ATTEMPTS, record_tail


class Dropping:
    """Sends one revision on each connection."""

    @asynccontextmanager
    async def tail(self, after, _prefixes):
        async def messages():
            yield SimpleNamespace(first=after + 1, last=after + 1, commits=[])
            raise Unavailable("the connection was lost")

        stream = messages()
        try:
            yield stream
        finally:
            await stream.aclose()


async def test_a_dropped_tail_goes_on_where_it_was():
    recorder = Mock()
    await record_tail(Dropping(), recorder, "end", upto=TAIL_ATTEMPTS)
    assert [call.args[2] for call in recorder.message.call_args_list] == list(range(1, TAIL_ATTEMPTS + 1))
    with pytest.raises(Unavailable):
        await record_tail(Dropping(), recorder, "end", upto=TAIL_ATTEMPTS + 1)
