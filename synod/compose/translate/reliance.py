"""Detects a file's implicit reliance on container names, or on one Docker engine. PURE."""

from cluster.syntax.networks import TRAEFIK_NETWORK
from synod.compose.translate.draft import Draft, Drafts

_ROUTED_LABELS, _ROUTED_VARIABLE = ("traefik.", "caddy"), "VIRTUAL_HOST"
"""By which Traefik, caddy-docker-proxy and nginx-proxy find the containers that they send requests to."""
_TRAEFIK_DEFAULT = "--providers.docker.network="
_FIND_THEMSELVES = ("nextcloud-aio-mastercontainer",)
"""Programs that ask the engine for a container of this name, and exit if there is none."""


def refuse_needed_names(drafts: Drafts) -> None:
    for draft in filter(_has_engine, drafts.values()):
        if (name := draft.given.text("container_name")) in _FIND_THEMSELVES:
            raise draft.given.refuse(
                "container_name",
                f"this program looks for {name} at the engine, which would call it synod-TASK-SERVICE;"
                " run it with Docker Compose",
            )


def behind_proxy(drafts: Drafts) -> set[str]:
    """Return a proxy that finds containers at its engine, and their services: they need one machine.

    Each of them is also told the network that Traefik would prefer, so that its agent can translate the name.
    """
    proxies = [draft for draft in drafts.values() if _has_engine(draft)]
    routed = [draft for draft in drafts.values() if _is_routed(draft)] if proxies else []
    words = (word for proxy in proxies for word in proxy.container.get("command", ()))
    for network in (
        word.removeprefix(_TRAEFIK_DEFAULT) for word in words if word.startswith(_TRAEFIK_DEFAULT)
    ):
        for draft in routed:
            draft.container.setdefault("dockerLabels", {}).setdefault(TRAEFIK_NETWORK, network)
    is_everywhere = any(proxy.is_global for proxy in proxies)
    return (
        set() if is_everywhere or not routed else {it.name for it in (*proxies, *routed) if not it.is_global}
    )


def _has_engine(draft: Draft) -> bool:
    paths = (volume.get("host", {}).get("sourcePath", "") for volume in draft.volumes.values())
    return not draft.is_process and any(path.endswith("/docker.sock") for path in paths)


def _is_routed(draft: Draft) -> bool:
    labels = draft.container.get("dockerLabels", {})
    if labels.get("traefik.enable") == "false":
        return False
    has_variable = any(it["name"] == _ROUTED_VARIABLE for it in draft.container.get("environment", ()))
    return has_variable or any(name.startswith(_ROUTED_LABELS) for name in labels)
