"""Fast lookup of a local cluster's node endpoints, for commands that only connect to them.

It reads what it needs of ``cluster.json`` (see ``state``), and nothing else has to be imported.
"""

import json
from pathlib import Path
from typing import NamedTuple

from synod.local.started import started


class RunningNodes(NamedTuple):
    """The nodes of a cluster of which one runs at least."""

    cluster: str
    endpoints: tuple[str, ...]
    """Of all its nodes."""
    tls: str
    """Whom they hear: off, local or require."""


def identity_folder(folder: Path, name: str = "operator") -> Path:
    """Return where the identity of a process of the cluster in ``folder`` is, or that of its operator."""
    return folder / "identity" / name


def find_running(folder: Path) -> RunningNodes | None:
    """Return the nodes of the cluster in ``folder``; None where none runs, or where there is none that can
    be understood: ``LocalCluster`` says what is wrong."""
    try:
        plan = json.loads((folder / "cluster.json").read_text())
        refs = [ref for name, ref in plan["running"].items() if name.startswith("node-")]
        if any(started(ref["pid"]) == ref["started"] for ref in refs):
            endpoints = tuple(node["endpoint"] for node in plan["nodes"])
            return RunningNodes(plan["cluster"], endpoints, plan.get("tls") or "off")
    except OSError, ValueError, KeyError, TypeError, AttributeError:
        pass
    return None
