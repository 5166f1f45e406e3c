"""Heartbeats in Status requests, and the list of them in the reply (``journal.model.heartbeats``)."""

import time
from collections.abc import Iterable

from journal.model.heartbeats import API_PROGRAMS, Heartbeat, Heartbeats
from journal.rpc.pb import journal_pb2 as pb
from journal.security.identity import Role
from journal.security.policy import Caller


def exchange(
    heartbeats: Heartbeats,
    request: pb.StatusRequest,
    caller: Caller,
    reply: pb.NodeStatus,
    own_unsafe: Iterable[str] = (),
) -> None:
    """Record the request's heartbeat or, if it has none, list the live processes. Add this node's time."""
    reply.time_ms = max(time.time_ns() // 1_000_000, 1)
    reply.reports_unsafe = True
    if request.HasField("heartbeat"):
        sent = request.heartbeat
        if _may_report_as(caller, sent.program):
            heartbeat = Heartbeat(
                sent.program,
                sent.name,
                sent.problem,
                sent.is_listed,
                tuple(sent.errors),
                sent.level,
                tuple(sent.unsafe),
            )
            heartbeats.receive(heartbeat, time.monotonic())
        return
    if caller.grant:  # these name the cluster's processes, and other applications' keys
        return
    reply.processes.extend(pb.Heartbeat(**beat._asdict()) for beat in heartbeats.alive(time.monotonic()))
    reply.unsafe.extend(
        pb.UnsafeSetting(program="node", name=str(reply.node), text=text) for text in own_unsafe
    )
    reply.unsafe.extend(
        pb.UnsafeSetting(**setting._asdict()) for setting in heartbeats.unsafe(time.monotonic())
    )


def _may_report_as(caller: Caller, program: str) -> bool:
    role = "api" if program in API_PROGRAMS else {"controller": "scheduler"}.get(program, program)
    return caller.identity is None or caller.identity.role in (role, Role.OPERATOR, Role.NODE)
