"""An agent's chore logs each outage once."""

import trio

from agent.repeat import RECOVERED_S, repeat


async def test_an_error_is_logged_again_only_after_a_recovery(autojump_clock):
    lasts_s, logged = iter([0, 0, RECOVERED_S + 1, 0, 10**6]), []

    async def follow():
        await trio.sleep(next(lasts_s))
        raise OSError("away")

    with trio.move_on_after(2 * RECOVERED_S):
        await repeat(follow, 1, OSError, lambda reason: logged.append(reason))
    assert logged == ["away", "away"]
