"""Commands on a cluster under fault injection, and its voters."""

import contextlib
import io
from typing import Any

from synod.cli.app import run
from synod.local.view import NodeView
from tests.synod.cli.conftest import Done

Chaos = Any  # tests/synod/chaos/conftest.py


def synod(*arguments: str) -> Done:
    """Run a command in this process: starting one for each takes longer than most of them do."""
    out, err = (io.TextIOWrapper(io.BytesIO(), write_through=True) for _ in range(2))
    with contextlib.redirect_stdout(out), contextlib.redirect_stderr(err):
        code = run(arguments)
    said, complained = (stream.detach().getvalue().decode() for stream in (out, err))
    return Done(code, said, complained)


def view(c: Chaos, node: int) -> NodeView:
    [found] = [view for view in c.cluster.status() if view.node == node]
    return found  # type: ignore[no-any-return]


def voters(c: Chaos) -> set[int]:
    leader = view(c, c.leader()).said
    if leader is None:  # it has not answered in time
        return set()
    return {int(each.node) for each in leader.members if each.voter}
