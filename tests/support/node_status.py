"""A node's status with plausible values."""

from typing import Any

from journal.status import NodeMember, NodeStatus
from journal.types import NodeId


def said(node: int, **changes: Any) -> NodeStatus:
    facts: dict[str, Any] = {
        "node": node,
        "cluster": "c",
        "endpoint": f"127.0.0.1:{node}",
        "role": "leader" if node == 1 else "follower",
        "leader": 1,
        "ballot": "3.1",
        "revision": 9,
        "applied": 9,
        "chosen": 9,
        "lag": 0,
        "chain": "",
        "compacted": 0,
        "disk_bytes": 1,
        "offers_inflight": 0,
        "tails": 0,
        "leases": 0,
        "uptime_s": 1.0,
        "members": (NodeMember(NodeId(1), "127.0.0.1:1", True),),
        "health": "ok",
    }
    return NodeStatus(**{**facts, **changes})
