"""What an operation says while it waits."""

from functools import partial
from types import SimpleNamespace

import trio

from synod.commands.session import Session
from synod.commands.waiting import STALL_S, wait_showing


async def test_a_stall_is_explained_once_and_again_when_there_is_more_to_say(autojump_clock):
    sent, reasons = [], iter([["a check", ""], ["a check"], ["a check", "no scheduler"]])

    async def send(part):
        sent.append((part["progress"], trio.current_time() // STALL_S))

    async def never(_is_done):
        await trio.sleep_forever()

    async def feed():
        return SimpleNamespace(state=None, until=never)

    async def explain(_state):
        return next(reasons)

    session = SimpleNamespace(feed=feed, send=send)
    with trio.move_on_after(3.5 * STALL_S):
        await wait_showing(session, lambda _state: False, lambda _state: ["1 starting"], explain)
    assert sent == [("1 starting", 0), ("a check", 1), ("no scheduler", 3)]


async def test_a_silent_node_is_not_waited_for_once_another_knows_a_scheduler(autojump_clock, monkeypatch):
    async def status(endpoint, timeout_s):
        await trio.sleep(timeout_s if endpoint == "silent" else 0)
        return SimpleNamespace(processes=[SimpleNamespace(program="scheduler")])

    monkeypatch.setattr("cluster.status.processes.lacks", lambda _statuses, _program: False)
    session = SimpleNamespace(
        journal=SimpleNamespace(endpoints=("silent", "well"), status=status), wall=float
    )
    session.statuses_until = partial(Session.statuses_until, session)
    assert (await Session.no_scheduler(session), trio.current_time()) == ("", 0)
