"""What differs between two revisions, found in either way, is the same."""

from collections.abc import Sequence

import pytest
import trio

import synod.admin.diff
from journal.client import Journal, connect
from journal.offers import Delete, Mutation, Offer, Put
from synod.admin.diff import Difference, differences
from synod.local import LocalCluster

PREFIX = b"differ/"


async def _found(journal: Journal, pairs: Sequence[tuple[int, int]]) -> list[list[Difference]]:
    return [[each async for some in differences(journal, *pair, PREFIX) for each in some] for pair in pairs]


def test_commits_and_keys_tell_the_same(cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also where one revision has far more keys than the other, so that their pages do not match."""
    monkeypatch.setattr("journal.client.reads.PAGE_KEYS_MAX", 100)
    monkeypatch.setattr(synod.admin.diff, "GET_KEYS", 100)

    async def main() -> None:
        async with connect(cluster.endpoints) as journal:
            puts = [Put(PREFIX + b"%05d" % number, b"x") for number in range(360)]
            revisions = [
                await journal.offer(Offer(tuple(puts[start : start + 30])))
                for start in range(0, len(puts), 30)
            ]
            changes: list[Mutation] = [Delete(each.key) for each in puts[15:330:10]]
            changes += [Put(each.key, b"y") for each in puts[::34]]
            last = await journal.offer(Offer((*changes, Put(PREFIX + b"~", b"new"))))
            pairs = [(revisions[-1], last), (last, revisions[-1]), (revisions[0], last)]
            by_commits = await _found(journal, pairs)
            monkeypatch.setattr(synod.admin.diff, "CHANGED_KEYS_MAX", 0)
            by_keys = await _found(journal, pairs)
            assert by_keys == by_commits
            assert [len(found) for found in by_keys[:2]] == [len(changes) + 1] * 2
            assert {each.sign for each in by_keys[0]} == {"+", "-", "~"}
            assert [each.key for each in by_keys[0]] == sorted(each.key for each in by_keys[0])

    trio.run(main)
