"""The task definition of the command before a release (``schedulers.service.before``). PURE."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from cluster.containers.runtimes import RUNTIME_LABEL
from cluster.records.container_options import OPTIONS_LABEL, options_in
from cluster.records.definitions import EXCLUSIVE, PINNED
from cluster.records.pins import REPLACES, SHARES_DATA
from cluster.syntax.networks import INTERNAL_LABEL, NETWORKS_LABEL, names_in, networks_label

SUFFIX = "-before"
"""After the service's family."""
_OF_SERVING = ("portMappings", "dependsOn", "links", "volumesFrom", "restartPolicy", "essential", "hostname")


def definition_before(
    params: Mapping[str, Any], command: Sequence[str], container: str | None = None
) -> dict[str, Any]:
    """Return the parameters of RegisterTaskDefinition for a service's first container, or the one named.

    It runs beside the old release, so it has none of its ports, names and anonymous volumes.
    """
    first = next(it for it in params["containerDefinitions"] if container in (None, it["name"]))
    labels = first.get("dockerLabels") or {}
    kept = {name: labels[name] for name in (RUNTIME_LABEL, INTERNAL_LABEL, SHARES_DATA) if name in labels}
    if networks := names_in(labels):
        kept[NETWORKS_LABEL] = networks_label(dict.fromkeys(networks, ("before-release",)))
    options = replace(
        options_in(labels.get(OPTIONS_LABEL, "{}")), host_addresses={}, health=None, network_of=""
    )
    kept |= {OPTIONS_LABEL: options.label()} if options.label() else {}
    volumes = [volume for volume in params.get("volumes") or () if not _is_anonymous(volume)]
    names = {volume["name"] for volume in volumes}
    own = {name: value for name, value in first.items() if name not in (*_OF_SERVING, "healthCheck")} | {
        "command": list(command),
        "dockerLabels": kept,
        "mountPoints": [it for it in first.get("mountPoints") or () if it["sourceVolume"] in names],
    }
    return {**params, "family": params["family"] + SUFFIX, "containerDefinitions": [own], "volumes": volumes}


def _is_anonymous(volume: Mapping[str, Any]) -> bool:
    labels = (volume.get("dockerVolumeConfiguration") or {}).get("labels") or {}
    return labels.get(PINNED) == EXCLUSIVE or REPLACES in labels
