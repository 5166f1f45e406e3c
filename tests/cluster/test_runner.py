"""Each rule of the runner of controllers' I/O, on virtual time."""

from contextlib import asynccontextmanager
from itertools import pairwise

import trio

from cluster.controller.runner import Runner

KEY = ("k",)


class Calls:
    """A call takes a second. Those of ``KEY`` return or raise the ``outcomes`` in turn; the rest are done."""

    def __init__(self, outcomes=()):
        self.outcomes, self.began, self.reported = iter(outcomes), {}, []

    async def call(self, key):
        self.began.setdefault(key[0], []).append(trio.current_time())
        await trio.sleep(1)
        outcome = next(self.outcomes, None) if key == KEY else None
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def report(self, key, error):
        self.reported.append((key, str(error)))


@asynccontextmanager
async def running(*outcomes, **options):
    """Leaving the block lets all calls finish, and checks that nothing is left of them."""
    runner, calls = Runner(backoff_s=(4, 16), **options), Calls(outcomes)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runner.run, calls.call, calls.report)
        yield runner, calls
        await trio.sleep(1000)
        assert not runner.keys and not runner.failing
        nursery.cancel_scope.cancel()


def add_many(runner, team, count):
    for number in range(count):
        runner.add((team, str(number)), team)


async def test_a_key_that_is_added_during_its_call_gets_one_more_afterwards(autojump_clock):
    async with running() as (runner, calls):
        for _ in range(4):
            runner.add(KEY)
            await trio.sleep(0.25)
    assert calls.began == {"k": [0, 1]}


async def test_a_key_that_is_added_while_it_waits_is_called_once(autojump_clock):
    async with running(calls_max=1) as (runner, calls):
        for key in (("first",), KEY, KEY):
            runner.add(key)
            await trio.sleep(0.25)
    assert calls.began == {"first": [0], "k": [1]}


async def test_work_without_a_team_has_only_the_overall_limit(autojump_clock):
    async with running(calls_max=3, team_calls_max=1) as (runner, calls):
        add_many(runner, "", 5)
    assert calls.began == {"": [0, 0, 0, 1, 1]}


async def test_a_team_at_its_limit_leaves_the_other_slots_free(autojump_clock):
    async with running(calls_max=3, team_calls_max=2) as (runner, calls):
        add_many(runner, "busy", 5)
        await trio.sleep(0.5)
        add_many(runner, "other", 1)
    assert calls.began == {"busy": [0, 0, 1, 1, 2], "other": [0.5]}


async def test_teams_that_wait_take_turns(autojump_clock):
    async with running(calls_max=1) as (runner, calls):
        add_many(runner, "busy", 5)
        await trio.sleep(0.5)
        add_many(runner, "other", 2)
    assert calls.began == {"busy": [0, 1, 3, 5, 6], "other": [2, 4]}


async def test_backoff_doubles_up_to_its_limit_and_starts_over_after_a_success(autojump_clock):
    async with running(*[OSError()] * 5, 0, OSError()) as (runner, calls):
        runner.add(KEY)
    pauses = [round(later - earlier - 1, 6) for earlier, later in pairwise(calls.began["k"])]
    for pause_s, longest_s in zip(pauses, [4, 8, 16, 16, 16, 0, 4], strict=True):
        assert longest_s / 2 <= pause_s <= longest_s


async def test_a_failing_key_is_listed_holds_no_slot_and_reports_each_error_once(autojump_clock):
    async with running(OSError("a"), OSError("a"), OSError("b"), calls_max=1) as (runner, calls):
        runner.add(KEY)
        await trio.sleep(1.5)
        assert runner.failing == {KEY: "OSError: a"}
        runner.add(("other",))
    assert calls.began["other"] == [1.5] and calls.reported == [(KEY, "a"), (KEY, "b")]


async def test_only_hurrying_shortens_a_pause_and_it_leaves_the_gap(autojump_clock):
    async with running(10, 10, 10, 10, gap_s=2) as (runner, calls):
        for at, act in ((0, runner.add), (5, runner.add), (15, runner.hurry), (15.5, runner.hurry)):
            await trio.sleep_until(at)
            act(KEY)
        runner.hurry(("unknown",))
    assert calls.began == {"k": [0, 11, 15, 18, 29]}


async def test_keys_outlast_a_shell_that_is_started_again(autojump_clock):
    runner, calls = Runner(backoff_s=(1, 1), calls_max=2), Calls()
    assert not runner.needed.is_set()
    for key in (KEY, ("between",)):
        runner.add(key)
        with trio.move_on_after(0.5):
            await runner.run(calls.call, calls.report)
    assert runner.needed.is_set() and calls.began == {"k": [0, 0.5], "between": [0.5]}
