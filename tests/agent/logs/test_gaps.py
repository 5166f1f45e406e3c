"""Commands tell from a log's lines whether it is complete."""

import pytest

from agent.logs.lines import DAMAGED, NO_ROOM, OVERFLOWED, has_gap, notice
from agent.logs.store import DROPPED


@pytest.mark.parametrize("text", [DAMAGED, NO_ROOM, OVERFLOWED, DROPPED, "5 bytes were dropped here: full"])
def test_every_notice_of_missing_output_is_a_gap(text):
    line = notice(0, 0, 0, text).data
    assert has_gap(line) and has_gap(b"first\n" + line + b"\nlast\n") and not has_gap(b"quoted: " + line)


def test_other_notices_are_none():
    assert not has_gap(notice(0, 0, 0, "killed 1 process still running 2 s after the command exited").data)
