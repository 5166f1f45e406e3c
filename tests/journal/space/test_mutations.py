"""Read-modify-write mutations give the same bytes whether the value is decoded once or every time."""

from collections.abc import Callable
from typing import Any

import msgpack
import pytest
from hypothesis import given
from hypothesis import strategies as st

from journal.space.mutations import Fields, Refused, adjust, set_add, set_remove
from tests.support.examples import examples

names = st.sampled_from(["a", "b", "c", "d"])
members = st.lists(
    st.one_of(st.integers(0, 20), st.sampled_from(["x", "y" * 40])), min_size=1, max_size=20, unique=True
)
contents = st.one_of(
    st.integers(-5, 5), st.floats(0, 1), members, st.just([True, 1.0, None, 1]), st.just("no")
)
values = st.dictionaries(st.one_of(names, st.integers(0, 3)), contents, max_size=5).map(msgpack.packb)
steps: st.SearchStrategy[Any] = st.one_of(
    st.tuples(
        st.just(adjust), st.dictionaries(names, st.integers(-3, 300), min_size=1), st.just({}), st.just({})
    ),
    st.tuples(st.sampled_from([set_add, set_remove]), names, members),
)


def made(act: Callable[..., bytes], fields: Fields, operands: tuple[Any, ...]) -> bytes | tuple[Any, ...]:
    try:
        return act(fields, *operands)
    except Refused as refused:
        return refused.args


@examples(25, 100)
@given(values, st.lists(steps, min_size=2, max_size=12), st.sampled_from([2, 64]))
def test_adjust_and_set_mutations_give_the_same_bytes_with_a_cached_or_freshly_decoded_value(
    value: bytes, found: Any, apart_max: int
) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("journal.space.mutations.SEPARATE_FIELDS_MAX", apart_max)
        fields = Fields(value)
        for act, *operands in found:
            reused, fresh = made(act, fields, operands), made(act, Fields(value), operands)
            assert reused == fresh
            if isinstance(fresh, tuple):
                return  # the whole offer is rejected
            value = fresh
