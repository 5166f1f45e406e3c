"""Finds out which of the machine's users a created container will run as."""

import io
import tarfile
from contextlib import suppress

from agent.docker.api import DockerApi, DockerRefused
from agent.host.job_access import Owner
from agent.host.tars import TarReader

PASSWD_BYTES_MAX = 1 << 20


async def owner_of(api: DockerApi, container: str, *, has_own_entry_point: bool) -> Owner | None:
    """Return its user and group id. None: they are unknown, or the engine maps them to others."""
    options = " ".join((await api.info()).get("SecurityOptions") or ())
    if "name=userns" in options or "name=rootless" in options:
        return None
    config = (await api.inspect(container) or {}).get("Config") or {}
    name, _, group = (config.get("User") or "0").partition(":")
    if name in ("0", "root") and config.get("Entrypoint") and not has_own_entry_point:
        return None  # an image's entry point often changes to another user
    ids = (name, "0") if name.isdecimal() else await _look_up(api, container, name)
    with suppress(ValueError):
        owner = int(ids[0]), int(group if group.isdecimal() else ids[1])
        if 0 <= min(owner) <= max(owner) < 1 << 31:
            return owner
    return None


async def _look_up(api: DockerApi, container: str, name: str) -> tuple[str, str]:
    archive = bytearray()

    async def keep(piece: bytes) -> None:
        archive.extend(piece)
        if len(archive) > PASSWD_BYTES_MAX:
            raise tarfile.ReadError("it is too large")

    with suppress(DockerRefused, tarfile.TarError):
        await api.read_archive(container, "/etc/passwd", keep)
        for entry in (tar := TarReader(io.BytesIO(archive))):
            text = tar.content(entry).read(PASSWD_BYTES_MAX).decode(errors="replace") if entry.isreg() else ""
            for fields in (line.split(":") for line in text.split("\n")):
                if fields[0] == name and len(fields) > 3:
                    return fields[2], fields[3]
    return "", ""
