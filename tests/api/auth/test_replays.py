"""A request that comes again: at the same API process, and at another one on the same journal."""

from dataclasses import replace

import pytest
import trio

from journal.http import Reply
from journal.offers import prefix_range
from synod.api.auth import replays
from synod.api.auth.replays import KEEP_S, REPEAT_S, SIGNATURES, SWEEP_INTERVAL_S
from synod.api.core.routes import Route
from tests.agent.world import world
from tests.support.api.signed import NOW, World, signed
from tests.support.controllers import run_controllers

REPLAY = "InvalidSignatureException: The request was already made"


def attempt(call, number=1):
    return {"amz-sdk-invocation-id": call, "amz-sdk-request": f"attempt={number}"}


def change(**options):
    return signed("DeleteCluster", b'{"cluster":"web"}', **options)


def named(request, *which):
    """Add the attempt behind the signature, as boto3 does."""
    return replace(request, headers={**request.headers, **attempt(*which)})


@pytest.mark.parametrize("is_same_process", [True, False])
async def test_copies_are_refused_and_calls_are_not(tmp_path, autojump_clock, is_same_process):
    async with world(tmp_path) as here:
        first = World()

        async def ask(request, later_s=0.0):
            process = first if is_same_process else World(journal=here.journal)
            process.now = NOW + later_s
            return await process.ask(request)

        for which in (("a", 1), ("a", 2), ("b", 1)):  # a call, its retry, and an equal call
            assert await ask(named(change(), *which)) == ""
            assert REPLAY in await ask(named(change(), *which))
        assert "ThrottlingException" in await ask(named(change(), "c"), REPEAT_S + 1)
        assert REPLAY in await ask(change(), REPEAT_S + 1)
        assert await ask(named(change(at=NOW + 6), "c", 2), REPEAT_S + 1) == ""

        strict = change(more=attempt("d e"))
        assert await ask(strict) == ""
        assert REPLAY in await ask(named(strict, "d  e"))  # a signature does not count blanks

        bare = change(at=NOW + 1)
        assert [await ask(bare), await ask(bare, 1)] == ["", ""]
        assert REPLAY in await ask(bare, REPEAT_S + 1)


@pytest.mark.parametrize("path", ["/", "/route"])
async def test_of_copies_at_several_processes_at_once_one_is_served(tmp_path, autojump_clock, path):
    answers = []

    async def respond(_visit):
        return Reply(b"")

    async def ask(process):
        process.app.routes = [Route("/route", respond)]
        answers.append(await process.ask(named(change(path=path), "a")))

    async with world(tmp_path) as here, trio.open_nursery() as nursery:
        for _ in range(4):
            nursery.start_soon(ask, World(journal=here.journal))
    assert answers.count("") == 1 and sum(REPLAY in answer for answer in answers) == 3


async def test_the_journal_keeps_only_allowed_changes_until_they_expire(
    tmp_path, autojump_clock, monkeypatch
):
    monkeypatch.setattr("cluster.controller.scan.PAGE_KEYS_MAX", 2)
    async with world(tmp_path) as here:
        process, read = World(journal=here.journal), named(signed(at=NOW + 9), "a")
        assert await process.ask(read) == "" and REPLAY in await process.ask(read)
        assert "AccessDenied" in await process.ask(signed("DeleteCluster", b'{"cluster":"db"}', at=NOW + 9))
        for second in range(6):
            assert await process.ask(change(at=NOW + second)) == ""
        with trio.move_on_after(SWEEP_INTERVAL_S + 5):
            await run_controllers(here.journal, [replays.Sweep()], wall=lambda: NOW + KEEP_S + 5)
        kept = (await here.journal.scan(*prefix_range(SIGNATURES))).items
        assert [key.split(b"/")[1] for key, _ in kept] == [b"20260301T120005Z"]
