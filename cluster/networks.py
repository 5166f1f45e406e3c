"""Networks in which containers find each other by name, as those of a Compose project do. PURE."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

NETWORKS_LABEL = "io.synod.networks"
"""A container's Docker label: its networks, each with its names there: ``shop_default=web,www;back=web``."""


def networks_label(names: Mapping[str, Sequence[str]]) -> str:
    """Return the label's value. ``names``: a container's, by network."""
    return ";".join(f"{network}={','.join(names[network])}" for network in sorted(names))
