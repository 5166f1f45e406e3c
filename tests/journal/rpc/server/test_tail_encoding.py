"""A tail's commits, encoded by hand, compiled and interpreted."""

from random import Random

import pytest

from journal.commits import Change, Commit
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server import tail_encoding
from tests.support.journal.interpreted import interpret

pytestmark = pytest.mark.parametrize(
    "encoder", [tail_encoding, interpret(tail_encoding)], ids=["as built", "interpreted"]
)


def test_commits_have_the_bytes_that_protobuf_gives(encoder) -> None:
    def number() -> int:
        return rng.choice([0, 1, 127, 128, 2**14, 2**64 - 1])

    def change() -> Change:
        value = rng.choice([None, b"", rng.randbytes(rng.randrange(150)), bytes(16_380)])
        return Change(rng.randbytes(rng.choice([1, 128])), value, number())

    rng = Random(1)
    for _ in range(200):
        client, label = rng.choice([b"", b"client"]), rng.choice(["", "\u00e9t\u00e9"])
        changes = tuple(change() for _ in range(rng.randrange(3)))
        commit = Commit(number() or 1, number(), number(), client, number(), label, changes)
        typed = [each._asdict() for each in changes]
        expected = pb.TailMessage(commits=[{**commit._asdict(), "changes": typed}] * 2)
        assert encoder.typed_commits([commit] * 2) == expected.SerializeToString()
        assert encoder.typed_changes(0x42, changes) == pb.TailMessage(part=typed).SerializeToString()


@pytest.mark.parametrize(("bytes_max", "end"), [(99, 1), (100, 2), (299, 3), (300, 4), (10**6, 4)])
def test_message_takes_the_commits_that_fit(encoder, bytes_max, end) -> None:
    commit = Commit(1, 1, 0, b"", 0, "label", (Change(b"key", bytes(12), 0),))
    assert encoder.fitting([commit] * 4, 1, bytes_max) == end
