"""An attempt to connect that no call waits for."""

from unittest.mock import Mock

import pytest
import trio

from journal.connection import Deferred
from journal.rpc.client.dial import Dial


async def test_a_deferral_is_kept_for_the_next_call_until_its_time(autojump_clock):
    async def connect():
        raise Deferred("busy", 5)

    dial = Dial(connect, 1)
    await trio.sleep(2)
    with pytest.raises(Deferred) as raised:
        dial.result()
    assert raised.value.delay_s == 3 and not dial.is_stale
    await trio.sleep(3)
    assert dial.is_stale


async def test_time_in_which_the_process_did_not_run_is_not_held_against_the_node(autojump_clock):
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
