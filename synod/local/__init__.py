"""A whole cluster on this machine: what ``synod up`` starts, and the tests, the demo and the benchmarks."""

lazy from synod.local.cluster import LocalCluster
lazy from synod.local.state import LocalClusterError, NoCluster, NotReady, PortInUse
lazy from synod.local.view import NodeView

__all__ = ["LocalCluster", "LocalClusterError", "NoCluster", "NodeView", "NotReady", "PortInUse"]
