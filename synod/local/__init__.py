"""A whole cluster on this machine: what ``synod up`` starts, and the tests, the demo and the benchmarks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from journal.util.lazy import lazy_exports

if TYPE_CHECKING:
    from synod.local.cluster import LocalCluster
    from synod.local.state import LocalClusterError, NoCluster, NotReady, PortInUse
    from synod.local.view import NodeView
else:
    __getattr__ = lazy_exports(
        __name__,
        {
            "synod.local.cluster": ["LocalCluster"],
            "synod.local.state": ["LocalClusterError", "NoCluster", "NotReady", "PortInUse"],
            "synod.local.view": ["NodeView"],
        },
    )

__all__ = ["LocalCluster", "LocalClusterError", "NoCluster", "NodeView", "NotReady", "PortInUse"]
