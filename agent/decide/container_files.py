"""Which of the paths that a job's container created or changed are its results. PURE."""

import posixpath
from collections.abc import Collection, Iterable, Iterator, Sequence
from itertools import groupby
from typing import NamedTuple

from cluster.records import ContainerDefinition

CACHE_TAG = "CACHEDIR.TAG"
"""Cargo and others put it above their products too, so such a directory is kept as far as there is room."""
ENVIRONMENT_MARKS = ("pyvenv.cfg", "conda-meta")
CACHE_LEVELS = 4
"""Each takes one pass over a tagged directory."""
FEW_FILES = 20
"""For more files it is quicker to read the directory that has them, with what the image put there."""
REQUESTS_MAX = 100
"""Rather than ask more often, even ``/`` or a directory with mounts is read."""
GARBLED = "\ufffd"
_AS_GARBLED = dict.fromkeys(range(0xDC80, 0xDD00), GARBLED)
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


def given_files(containers: Sequence[ContainerDefinition], main: ContainerDefinition) -> set[str]:
    """Return the paths of the secrets and other files that the agent has put where ``main`` sees them."""
    sharing = containers if any(each.volumes_from for each in containers) else [main]
    return {file.path for each in sharing for file in (*each.options.files, *each.options.secret_files)}


def garbled(path: str) -> str:
    """Return a path as the engine lists it."""
    return path.translate(_AS_GARBLED)


def directories_in(paths: Iterable[str]) -> set[str]:
    return {parent for path in paths for parent in _above(path)}


def choose(
    paths: Iterable[str],
    top: str,
    mounts: Collection[str],
    script: str = "",
    *,
    given: Collection[str] = (),
    homes: Collection[str] = (),
    temporary: str = "",
) -> Choice:
    """No path leads through a link. ``top``: the working directory. ``temporary``: its ``TMPDIR``.

    ``script``: the name under which the task saved that in ``/tmp``. ``given``: as from ``given_files``.
    """
    paths = set(paths)
    parents = directories_in((*paths, *mounts, *given, f"{top}/_"))
    marks = {
        name: {posixpath.dirname(path) for path in paths if path.endswith(f"/{name}")} - {top}
        for name in (CACHE_TAG, *ENVIRONMENT_MARKS)
    }
    missing = (it for it in given if it not in paths and not any(is_below(it, mount) for mount in mounts))
    moved = {posixpath.basename(it) for it in missing}  # with their directory, or a link to that was changed
    ignored = {*mounts, *given, f"/tmp/{script}", *(it for it in _SCRATCH if not is_below(top, it))}
    local = {*_SYSTEM, temporary, *(directory for name in ENVIRONMENT_MARKS for directory in marks[name])}
    files, cached, caches, left_out = set[str](), dict[int, set[str]](), set[str](), set[str]()
    for path in paths - parents:
        steps = [*_above(path), path]
        if not ignored.isdisjoint(steps):
            continue
        if not is_below(path, top):
            left_out.update([] if "/__pycache__/" in path else [steps[1]])
            continue
        steps = steps[top.rstrip("/").count("/") + 1 :]
        skipped = (
            it
            for it in steps
            if it in local
            or posixpath.basename(it) in _INSTALLED
            or _is_hidden_in_home(it, top, homes)
            or (it == path and posixpath.basename(it) in moved)
        )
        tagged = next((it for it in steps if it in marks[CACHE_TAG]), "")
        if first := next(skipped, tagged * ("/." in tagged.removeprefix(top))):
            left_out.add(posixpath.relpath(first, top) if top != "/" else first)
        elif tagged:
            cached.setdefault(min(path.count("/") - tagged.count("/"), CACHE_LEVELS), set()).add(path)
            caches.add(posixpath.relpath(tagged, top))
        else:
            files.add(path)
    return Choice(files, [cached[level] for level in sorted(cached)], sorted(caches), sorted(left_out))


def _is_hidden_in_home(path: str, top: str, homes: Collection[str]) -> bool:
    """Programs keep credentials there. The working directory may be ``HOME`` too."""
    parent, name = posixpath.split(path)
    return name.startswith(".") and (parent in (top, "/root", *homes) or posixpath.dirname(parent) == "/home")


def _above(path: str) -> list[str]:
    """Return the directories that lead to a path, from the root."""
    return [path[:at] or "/" for at, character in enumerate(path) if character == "/"]


def requests(paths: Sequence[str], mounts: Collection[str]) -> Iterator[tuple[str, Sequence[str]]]:
    """Yield what to ask the engine for, each with the sorted paths that are wanted of it."""
    if len(paths) <= FEW_FILES:
        yield from ((path, [path]) for path in paths)
    elif (top := posixpath.commonpath(paths)) != "/" and not any(is_below(it, top) for it in mounts):
        yield top, paths
    else:
        depth = top.rstrip("/").count("/") + 1
        groups = groupby(paths, lambda path: path.split("/")[depth])
        parts = [part for _, group in groups for part in requests([*group], mounts)]
        yield from parts if len(parts) <= REQUESTS_MAX else [(top, paths)]
