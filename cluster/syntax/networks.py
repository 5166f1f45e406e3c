"""Networks in which containers find each other by name, as those of a Compose project do. PURE."""

import re
from collections.abc import Mapping, Sequence

from cluster.syntax.dns_names import name_problem

NETWORKS_LABEL = "io.synod.networks"
"""A container's Docker label: its networks, each with its names there: ``shop_default=web,www;back=web``."""
TRAEFIK_NETWORK = "traefik.docker.network"
"""A label that names a network to a program which asks the engine. There, the network has another name."""
INTERNAL_LABEL = NETWORKS_LABEL + ".internal"
"""Another one: those of its networks that do not lead outside, separated by commas."""
REACH = "synod.networks"
"""The attribute of an instance that provides networks. Where it is equal, their members reach each other."""
ROUTED = "routed"
"""Its value on machines that route to each other's tasks. Any other value stands for one Docker engine."""
NETWORK_MODES = ("host", "none", "bridge")
"""What Docker's ``--network`` also takes."""
NETWORKS_MAX, NAMES_MAX = 16, 32
"""Of one container, and of it in one network."""

_NETWORK = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,254}")


def is_network(name: str) -> bool:
    return bool(_NETWORK.fullmatch(name))


def networks_label(names: Mapping[str, Sequence[str]]) -> str:
    """Return the label's value. ``names``: a container's, by network."""
    return ";".join(f"{network}={','.join(names[network])}" for network in sorted(names))


def names_in(labels: Mapping[str, str]) -> dict[str, tuple[str, ...]]:
    """Return a container's names by network, from its Docker labels. Raises ``ValueError``."""
    entries = labels[NETWORKS_LABEL].split(";", NETWORKS_MAX) if labels.get(NETWORKS_LABEL) else []
    if len(entries) > NETWORKS_MAX:
        raise ValueError(f"more than {NETWORKS_MAX} networks")
    found: dict[str, tuple[str, ...]] = {}
    for entry in entries:
        network, _, text = (part.strip() for part in entry.partition("="))
        if not is_network(network):
            raise ValueError(
                f"{network[:60]!r} is not a network: expected NETWORK=NAME,NAME;NETWORK=NAME, where a network"
                " is up to 255 letters, digits, '_', '.' and '-'"
            )
        if network in found:
            raise ValueError(f"network {network} is listed twice")
        names = [name.strip() for name in text.split(",", NAMES_MAX)] if text else []
        if len(names) > NAMES_MAX:
            raise ValueError(f"more than {NAMES_MAX} names in network {network}")
        if problem := next(filter(None, map(name_problem, names)), None):
            raise ValueError(f"network {network}: {problem}")
        found[network] = tuple(dict.fromkeys(names))
    return dict(sorted(found.items()))


def internal_in(labels: Mapping[str, str]) -> frozenset[str]:
    """Return which of a container's networks are internal, from its Docker labels."""
    return frozenset(filter(None, map(str.strip, labels.get(INTERNAL_LABEL, "").split(","))))


def is_cut_off(labels: Mapping[str, str]) -> bool:
    """Say whether a container has only internal networks: it then reaches nothing but their members."""
    return bool(internal := internal_in(labels)) and internal >= names_in(labels).keys()
