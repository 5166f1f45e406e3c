"""What a service of a ``docker-compose.yml`` has of a machine: memory as a folder, devices, GPUs. PURE."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from api.compose.compose_values import mib
from api.files.shape import Unfit, as_map, integer, join, said, text, texts

TMPFS_MIB = 64
"""Of a folder in memory that says nothing of its size: ECS wants a number, Compose does not."""
_PERMISSIONS = {"r": "read", "w": "write", "m": "mknod"}


def tmpfs_of(value: Any, where: str, notes: list[str]) -> list[dict[str, Any]]:
    """Return the folders in memory of ``/run``, ``/run:size=64m,noexec`` or a list of such."""
    found = []
    for each in texts(value if isinstance(value, list) else [value], where):
        path, _, options = each.partition(":")
        split = [option for option in options.split(",") if option]
        sizes = [option.removeprefix("size=") for option in split if option.startswith("size=")]
        others = [option for option in split if not option.startswith("size=")]
        found.append(_tmpfs(path, sizes[-1] if sizes else None, others, where, notes))
    return found


def mounted_tmpfs(path: str, value: Any, where: str, notes: list[str]) -> dict[str, Any]:
    """Return the folder in memory of a volume of the type ``tmpfs``; ``value`` has its size and mode."""
    given = as_map(value or {}, where)
    mode = given.get("mode")
    octal = f"{mode:o}" if isinstance(mode, int) else str(mode).removeprefix("0o")
    options = [] if mode is None else [f"mode={octal}"]
    return _tmpfs(path, given.get("size"), options, where, notes)


def _tmpfs(path: str, size: Any, options: list[str], where: str, notes: list[str]) -> dict[str, Any]:
    if not path.startswith("/"):
        raise Unfit(f"{where}: {said(path)} does not begin with a slash")
    if size is None:
        notes.append(f"{where}: {path} gets {TMPFS_MIB} MiB, because ECS requires a size")
    made = {"containerPath": path, "size": TMPFS_MIB if size is None else mib(size, where)}
    return {**made, "mountOptions": options} if options else made


def devices_of(value: Any, where: str, notes: list[str]) -> list[dict[str, Any]]:
    """Return devices written as ``/dev/x``, ``/dev/x:/dev/y:rwm`` or in their long form."""
    found = []
    for number, each in enumerate(value if isinstance(value, list) else [value]):
        place = f"{where}[{number}]"
        if isinstance(each, dict):
            parts = [
                text(each.get(name) or "", join(place, name)) for name in ("source", "target", "permissions")
            ]
        else:
            parts = text(each, place).split(":")
        host, container, how = (*parts, "", "")[:3]
        if not host.startswith("/"):
            notes.append(f"{place}: {said(host)} is not a path, and is ignored")
            continue
        if len(parts) > 3 or not set(how) <= set(_PERMISSIONS):
            raise Unfit(f"{place}: expected a device such as /dev/fuse:/dev/fuse:rwm, got {said(each)}")
        device: dict[str, Any] = {"hostPath": host, "containerPath": container or host}
        if how:
            device["permissions"] = [_PERMISSIONS[letter] for letter in dict.fromkeys(how)]
        found.append(device)
    return found


def gpus_of(value: Any, where: str) -> Iterator[dict[str, str]]:
    """Yield the requirement for the GPUs of ``gpus``, or of what ``deploy.resources`` reserves."""
    total = 0
    for number, each in enumerate(value if isinstance(value, list) else [{"count": value}]):
        place = f"{where}[{number}]" if isinstance(value, list) else where
        given = as_map(each, place)
        if given.get("device_ids"):
            count = len(texts(given["device_ids"], f"{place}.device_ids"))
        elif given.get("count") in (None, "all", "-1"):
            yield {"type": "GPU", "value": "ALL"}
            return
        else:
            count = integer(given["count"], f"{place}.count")
        total += count
    if total:
        yield {"type": "GPU", "value": str(total)}
