"""Which of the paths that a job's container created or changed are its results. PURE."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

CACHE_TAG = "CACHEDIR.TAG"
"""Cargo and others put it above their products too, so such a directory is kept as far as there is room."""
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
CACHE_LEVELS = 4
"""Each takes one pass over a tagged directory."""
REQUESTS_MAX = 100
"""For more files it is quicker to read the directory that has them, with what the image put there."""
_INSTALLED = ("__pycache__", "node_modules", "site-packages", "dist-packages")
_SCRATCH = ("/tmp", "/run", "/dev", "/proc", "/sys", "/sbin/docker-init", "/usr/sbin/docker-init")
"""With what the engine adds."""
_SYSTEM = (
    *("/bin", "/boot", "/etc", "/go/pkg", "/home", "/lib", "/lib32", "/lib64", "/nix", "/opt", "/root"),
    *("/sbin", "/usr", "/var"),
)


class Choice(NamedTuple):
    """Paths in the container."""

    files: set[str]
    cached: list[set[str]]
    """Those in tagged directories, by their depth there."""
    caches: list[str]
    left_out: list[str]
    """Both are for the user: relative to the working directory, if they are in it."""

    def has(self, path: str) -> bool:
        return any(path in paths for paths in (self.files, *self.cached))


def is_below(path: str, top: str) -> bool:
    return f"{path}/".startswith(f"{top.rstrip('/')}/")


def choose(paths: Iterable[str], top: str, mounts: Collection[str], script: str = "") -> Choice:
    """``top``: the working directory. ``script``: the name under which the task saved that in ``/tmp``."""
    paths = set(paths)
    parents = {parent for path in (*paths, *mounts, f"{top}/_") for parent in _above(path)}
    marks = {
        name: {posixpath.dirname(path) for path in paths if path.endswith(f"/{name}")} - {top}
        for name in (CACHE_TAG, *ENVIRONMENT_MARKS)
    }
    ignored = {*mounts, f"/tmp/{script}", *(it for it in _SCRATCH if not is_below(top, it))}
    local = {*_SYSTEM, *(directory for name in ENVIRONMENT_MARKS for directory in marks[name])}
    files, cached, caches, left_out = set[str](), dict[int, set[str]](), set[str](), set[str]()
    for path in paths - parents:
        steps = [*_above(path), path]
        if not ignored.isdisjoint(steps):
            continue
        if not is_below(path, top):
            left_out.update([] if "/__pycache__/" in path else [steps[1]])
            continue
        steps = steps[top.rstrip("/").count("/") + 1 :]
        is_hidden = posixpath.basename(steps[0]).startswith(".")  # it may be HOME
        skipped = (it for it in steps if it in local or posixpath.basename(it) in _INSTALLED)
        tagged = next((it for it in steps if it in marks[CACHE_TAG]), "")
        if first := steps[0] if is_hidden else next(skipped, tagged * ("/." in tagged.removeprefix(top))):
            left_out.add(posixpath.relpath(first, top) if top != "/" else first)
        elif tagged:
            cached.setdefault(min(path.count("/") - tagged.count("/"), CACHE_LEVELS), set()).add(path)
            caches.add(posixpath.relpath(tagged, top))
        else:
            files.add(path)
    return Choice(files, [cached[level] for level in sorted(cached)], sorted(caches), sorted(left_out))


def _above(path: str) -> list[str]:
    """Return the directories that lead to a path, from the root."""
    return [path[:at] or "/" for at, character in enumerate(path) if character == "/"]


def requests(paths: Sequence[str], mounts: Collection[str]) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield what to ask the engine for, each with the sorted paths that it has. No mount is read."""
    if len(paths) <= REQUESTS_MAX:
        yield from ((path, [path]) for path in paths)
    elif (top := posixpath.commonpath(paths)) != "/" and not any(is_below(it, top) for it in mounts):
        yield top, paths
    else:
        depth = top.rstrip("/").count("/") + 1
        for _, group in groupby(paths, lambda path: path.split("/")[depth]):
            yield from requests([*group], mounts)
