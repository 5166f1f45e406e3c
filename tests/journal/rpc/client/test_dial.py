"""``Dial``: a connection attempt that outlives the calls that wait for it."""

from unittest.mock import Mock

import pytest
import trio

from journal.connection import Deferred
from journal.rpc.client.dial import Dial


async def test_deferred_handshake_is_reported_to_later_calls_until_the_retry_delay_expires(autojump_clock):
    async def connect():
        raise Deferred("busy", 5)

    dial = Dial(connect, 1)
    await trio.sleep(2)
    with pytest.raises(Deferred) as raised:
        dial.result()
    assert raised.value.delay_s == 3 and not dial.is_stale
    await trio.sleep(3)
    assert dial.is_stale


async def test_time_while_the_process_was_suspended_does_not_count_toward_the_timeout(autojump_clock):
    dial = Dial(trio.sleep_forever, 1)
    await trio.sleep(0.5)
    assert not dial.is_starved
    autojump_clock.jump(10)
    await trio.sleep(0.1)
    assert dial.is_starved and not dial.is_overdue
    await trio.sleep(0.5)
    assert dial.is_overdue and not dial.is_starved
    dial.close()
    await dial.done.wait()


async def test_a_connection_that_opens_as_its_client_closes_is_closed(autojump_clock):
    async def connect():
        return socket

    socket, dial = Mock(), Dial(connect, 1)
    dial.close()
    await dial.done.wait()
    socket.close.assert_called()
