"""A tail's key filter (``Interest``): its meaning and its wire form."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.commits import EVERYTHING, Change, Commit, Interest, interest, outermost
from journal.errors import InvalidRequest
from journal.types import Revision, Slot

names = st.text("ab/", max_size=4).map(str.encode)
keys = names.filter(bool)


def test_prefixes_covered_by_a_shorter_prefix_are_dropped() -> None:
    assert outermost([]) == ()
    assert outermost([b"a", b""]) == ()
    assert outermost([b"b", b"a", b"ab", b"a", b"c/d"]) == (b"a", b"b", b"c/d")


@given(st.lists(names, max_size=3), st.lists(keys, max_size=3), st.lists(keys, max_size=8))
def test_filter_covers_the_requested_keys_after_encoding(
    prefixes: list[bytes], single: list[bytes], changed: list[bytes]
) -> None:
    wanted = interest(prefixes, single)
    asked = wanted.asked()
    received = interest([prefix for prefix in asked if prefix not in wanted.keys], sorted(wanted.keys))
    for key in changed:
        named = key in single or key.startswith(tuple(prefixes)) or not (prefixes or single)
        assert wanted.covers(key) == received.covers(key) == named
        assert named == any(start <= key and (not end or key < end) for start, end in wanted.ranges())


def test_commits_are_reduced_to_the_matching_changes() -> None:
    def commit(revision: int, *changed: bytes) -> Commit:
        changes = tuple(Change(key, b"", 0) for key in changed)
        return Commit(Revision(revision), Slot(1), 0, b"", 0, "", changes)

    commits = [commit(1, b"a", b"ab"), commit(2, b"ab"), commit(3, b"a"), commit(4)]
    assert interest([], [b"a"]).of(commits) == [commit(1, b"a"), commit(3, b"a")]
    assert EVERYTHING.of(commits) == commits


def test_empty_key_is_rejected() -> None:
    with pytest.raises(InvalidRequest, match=r"keys\[1\]: must not be empty"):
        interest([], [b"a", b""])
    assert interest([b""], [b"a"]) == Interest()
