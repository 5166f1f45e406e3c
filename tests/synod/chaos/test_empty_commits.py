"""An accepted offer that changes nothing must still appear in every unfiltered tail."""

from journal.commits import Change, Commit, interest
from journal.node.fold.tails import TailChunk
from journal.rpc.pb import journal_pb2 as pb
from journal.rpc.server.tails import _Content, _encode, _Form
from journal.types import Revision, Slot


def _chunk() -> TailChunk:
    """Return three commits. Revision 2 deletes an absent key, so it is accepted and has no changes."""
    changes = [(Change(b"a/x", b"1", 0),), (), (Change(b"b/x", None, 0),)]
    commits = [
        Commit(Revision(number), Slot(7), 0, b"client", number, "", changed)
        for number, changed in enumerate(changes, 1)
    ]
    return TailChunk(Revision(1), Revision(3), commits)


def _sent(prefixes: tuple[bytes, ...]) -> tuple[int, list[int]]:
    ((last, body),) = _encode(_chunk(), _Content(interest(prefixes), _Form.TYPED, False), bytes_max=1000)
    return last, [commit.revision for commit in pb.TailMessage.FromString(body).commits]


def test_unfiltered_tail_has_a_commit_for_every_revision() -> None:
    assert _sent(()) == (3, [1, 2, 3])


def test_filtered_tail_omits_an_empty_commit_but_covers_its_revision() -> None:
    assert _sent((b"a/",)) == (3, [1])
