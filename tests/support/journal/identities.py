"""Runs a simulated node's side of the peer handshake, which checks the id of the peer's data directory."""

import trio

from journal.errors import JournalError
from journal.node import Node
from journal.types import NodeId


async def admit(node: Node, peer: int, incarnation: bytes) -> None:
    """Ask ``node`` to admit ``peer``, whose data directory has the id ``incarnation``. Raises a refusal."""
    done = trio.Event()
    result: list[NodeId | JournalError] = []

    def reply(answer: NodeId | JournalError) -> None:
        result.append(answer)
        done.set()

    node.admit_peer(NodeId(peer), incarnation, reply)
    await done.wait()
    if isinstance(result[0], JournalError):
        raise result[0]
