"""The fields of a Compose service's nested mappings, so that none is ignored silently. PURE."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from api.files.shape import Unfit, items, join, said, unknown, unsupported

_FIELDS = {
    "deploy": (
        "mode replicas resources restart_policy update_config",
        "endpoint_mode labels placement rollback_config",
    ),
    "deploy.resources": ("limits reservations", ""),
    "deploy.resources.limits": ("cpus memory", "pids"),
    "deploy.resources.reservations": ("cpus memory devices", "generic_resources"),
    "deploy.restart_policy": ("condition", "delay max_attempts window"),
    "deploy.update_config": ("order", "parallelism delay failure_action monitor max_failure_ratio"),
    "depends_on.*": ("condition required", "restart"),
    "logging": ("driver options", ""),
    "ports": ("target published protocol host_ip name app_protocol mode", ""),
    "volumes": ("type source target read_only tmpfs consistency", "bind volume image"),
    "secrets": ("source target", "uid gid mode"),
    "configs": ("source target", "uid gid mode"),
    "env_file": ("path required format", ""),
}
"""By a mapping's path: its fields that are read, and Compose's others. A list's items have its path."""
_CHOICES = {
    "deploy.mode": ("replicated global", "replicated-job global-job"),
    "deploy.restart_policy.condition": ("any always unless-stopped", "none no on-failure"),
    "deploy.update_config.order": ("stop-first start-first", ""),
}
"""The same for a field's values."""


def ignored_in(value: Any, where: str, path: str = "") -> Iterator[str]:
    """Yield a note for each nested setting that has no effect. Raises ``Unfit`` for an unknown one."""
    if path in _CHOICES and value not in (None, ""):
        used, others = map(str.split, _CHOICES[path])
        if value in others:
            yield unsupported(f"{where}: {value}")
        elif value not in used:
            raise Unfit(f"{where}: expected {' or '.join(used)}, got {said(value)}")
    elif isinstance(value, list) and path in _FIELDS:
        for place, item in items(value, where):
            yield from ignored_in(item, place, path) if isinstance(item, dict) else ()
    elif isinstance(value, dict) and path in ("", "depends_on"):
        for name, item in value.items():
            yield from ignored_in(item, join(where, name), f"{path}.*" if path else name)
    elif isinstance(value, dict) and path in _FIELDS:
        used, others = map(str.split, _FIELDS[path])
        for name, item in value.items():
            if name in used:
                yield from ignored_in(item, join(where, name), f"{path}.{name}")
            elif name in others:
                yield unsupported(join(where, name))
            elif not name.startswith("x-"):
                raise unknown(name, used + others, where)
