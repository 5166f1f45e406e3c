"""Starts at the engine take turns, on virtual time."""

import trio

from agent.docker.turns import TURN_S_MAX, Turns


async def began_at(durations, at_once):
    turns, began = Turns(at_once), []

    async def start(seconds):
        async with turns.turn():
            began.append(trio.current_time())
            await trio.sleep(seconds)

    async with trio.open_nursery() as nursery:
        for seconds in durations:
            nursery.start_soon(start, seconds)
    return began


async def test_only_a_few_start_at_once(autojump_clock):
    assert await began_at([1] * 5, 2) == [0, 0, 1, 1, 2]


async def test_starts_that_hang_hold_up_the_others_for_a_limited_time(autojump_clock):
    assert await began_at([1000] * 5, 2) == [0, 0, TURN_S_MAX, TURN_S_MAX, 2 * TURN_S_MAX]
