"""Locates the directory in which a Docker engine keeps images and containers' writable layers."""

import os
import tomllib
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

CONTAINERD_CONFIG, CONTAINERD_ROOT = Path("/etc/containerd/config.toml"), "/var/lib/containerd"
_SNAPSHOTTER = ["driver-type", "io.containerd.snapshotter.v1"]


def has_containerd_store(info: Mapping[str, Any]) -> bool:
    return _SNAPSHOTTER in (info.get("DriverStatus") or ())


def layers_directory(info: Mapping[str, Any]) -> str:
    """Return it for an engine's ``info``. With containerd's image store, ``data-root`` does not move it."""
    own = str(info.get("DockerRootDir", ""))
    address = (info.get("Containerd") or {}).get("Address", "")
    is_child = address.endswith("/docker/containerd/containerd.sock")  # the engine has started it
    is_child |= not address and os.path.isdir(f"{own}/containerd/daemon")  # noqa: PTH112
    if is_child or not has_containerd_store(info):
        return own
    root = CONTAINERD_ROOT
    with suppress(OSError, ValueError):
        root = str(tomllib.loads(CONTAINERD_CONFIG.read_text("utf-8")).get("root") or root)
    return root if os.path.isdir(root) else own  # noqa: PTH112
