"""Blox in a local cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

from journal.endpoints import host_port
from synod.local.api import health, trusted_by
from synod.local.state import HOST, NotReady, require_port

if TYPE_CHECKING:
    from synod.local.cluster import LocalCluster

BLOX = "blox"
PORTS = (3000, 2000)


def blox_endpoints(cluster: LocalCluster) -> list[str]:
    """Return where the cluster-state service and the daemon scheduler are planned; nothing if nowhere."""
    return cluster.extra(BLOX)[1::2]


def plan_blox(cluster: LocalCluster, wanted: bool | None, ports: tuple[int, int] | None) -> None:
    """Add Blox to the plan, or drop it; None: as before. Raises ``PortInUse``, and changes nothing then."""
    if wanted is False:
        cluster.set_extra(BLOX, None)
        return
    planned = [host_port(endpoint)[1] for endpoint in blox_endpoints(cluster)]
    if not (wanted or ports or planned):
        return
    state, scheduler = ports or planned or PORTS
    for port in {state, scheduler} - set(planned if BLOX in cluster.running() else ()):
        require_port(port, "Blox", "--blox-ports")
    cluster.set_extra(
        BLOX, ["--state-listen", f"{HOST}:{state}", "--scheduler-listen", f"{HOST}:{scheduler}"]
    )


def wait_blox(cluster: LocalCluster, timeout_s: float) -> None:
    """Wait until both ports answer, if they are planned. Raises ``NotReady``."""

    def unready() -> list[tuple[str, str]]:
        asked = (
            (endpoint, health(endpoint, 2.0, trusted_by(cluster))) for endpoint in blox_endpoints(cluster)
        )
        return [(endpoint, why) for endpoint, why in asked if why != "ok"]

    for endpoint, why in cluster.wait_for(unready, timeout_s):
        raise NotReady(f"Blox at {endpoint} is not ready after {timeout_s:.0f} s: {why}")
