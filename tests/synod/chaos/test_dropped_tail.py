"""Recording a node's tail resumes after a dropped connection, for a limited number of attempts."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from journal.errors import Unavailable
from synod.history.client import TAIL_ATTEMPTS, record_tail


class Dropping:
    """A fake connection whose tails deliver one revision and then fail."""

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


async def test_dropped_tail_resumes_at_its_position_until_attempts_run_out():
    recorder = Mock()
    await record_tail(Dropping(), recorder, "end", upto=TAIL_ATTEMPTS)
    assert [call.args[2] for call in recorder.message.call_args_list] == list(range(1, TAIL_ATTEMPTS + 1))
    with pytest.raises(Unavailable):
        await record_tail(Dropping(), recorder, "end", upto=TAIL_ATTEMPTS + 1)
