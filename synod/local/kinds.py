"""The kinds of processes that a local cluster has beside its nodes. PURE.

A further kind takes a row here, and an option of ``synod up`` that calls ``LocalCluster.set_extra``. It is
then given an identity and a port for its metrics, and is started, shown, killed and stopped like the others.
"""

from __future__ import annotations

from typing import Final, NamedTuple


class Kind(NamedTuple):
    """Its name is that of the command that runs it."""

    role: str
    """Of its identity."""
    http_port_above: int
    """Its metrics are served so far above the cluster's base port, plus its number."""


KINDS: Final = {
    "api": Kind("api", 500),
    "balancer": Kind("balancer", 600),
    "blox": Kind("api", 550),
    "scheduler": Kind("scheduler", 400),
    "agent": Kind("agent", 300),
}
"""In the order in which they are stopped."""


def kind_of(name: str) -> str:
    """Return the kind of a process, such as ``agent`` for ``agent-2``."""
    return name.partition("-")[0]
