"""Gives a confined process's user a name, which ssh, git and many libraries insist on.

The machine's files stay as they are: the process sees copies with one more line, in its mount namespace.
"""

import grp
import os
import pwd
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

from agent.process.names import NSCD
from agent.supervision.isolation import protect
from journal.util.files import exists

PASSWD, GROUP = Path("/etc/passwd"), Path("/etc/group")


def name_of(number: int) -> str:
    return f"synod-{number}"


@cache
def can_cover() -> bool:
    """Say whether this agent may mount. Root in a container often may not, and its tasks must still start."""
    with ThreadPoolExecutor(1) as thread:  # the namespace ends with it
        return thread.submit(protect, [], {str(PASSWD): str(PASSWD)}).exception() is None


def needs_name(uid: int) -> bool:
    """Say whether a user has no name on this machine, and can be given one."""
    return not _is_known(pwd.getpwuid, uid) and can_cover()


def account_files(folder: Path, user: tuple[int, int, list[int]], home: str) -> dict[str, str]:
    """Write the files for a user that ``needs_name``; return them by the paths that they cover."""
    uid, gid, groups = user
    home = home if home.isprintable() and ":" not in home else "/"
    unnamed = [number for number in dict.fromkeys((gid, *groups)) if not _is_known(grp.getgrgid, number)]
    contents = {
        PASSWD: _extended(PASSWD, [f"{name_of(uid)}:*:{uid}:{gid}:Synod task:{home}:/bin/sh"]),
        GROUP: _extended(GROUP, [f"{name_of(number)}:*:{number}:" for number in unnamed]),
    }
    if os.path.lexists(NSCD):
        contents[NSCD] = b""
    for path, content in contents.items():
        (folder / path.name).write_bytes(content)
        (folder / path.name).chmod(0o644)
    return {str(path): str(folder / path.name) for path in contents}


def _extended(file: Path, lines: list[str]) -> bytes:
    known = file.read_bytes().splitlines() if exists(file) else []
    return b"".join(line + b"\n" for line in (*known, *map(os.fsencode, lines)))


def _is_known(look_up: Callable[[int], object], number: int) -> bool:
    try:
        look_up(number)
    except KeyError, OverflowError:
        return False
    return True
