"""Fetch the Docker engine and HAProxy of Debian's unstable, as root: ``python -m tests.hosts.newest.layer``.

They become a layer over ``/usr``, so that tests get them whatever their ``PATH`` or their user. The layer
has their libraries in a directory of its own, because this machine's may be too old.
"""

import re
import shutil
import subprocess
from pathlib import Path

from tests.hosts.debian.images import CACHE, digest_of, keep, run, tree

SUITE = "unstable"
TREE, LAYER = CACHE / "newest", CACHE / "newest-layer"
OWN = Path("/usr/lib/newest")
PACKAGES = ("docker.io", "docker-cli", "containerd", "runc", "haproxy")
DOCKERD = f'#!/bin/sh\nexec {OWN}/dockerd --feature containerd-snapshotter "$@"\n'
"""With the containerd image store, which is the default from Docker 29."""
WITH_LAYER = [
    *("unshare", "--mount", "sh", "-c"),
    'mount -t overlay -o "lowerdir=$0/usr:/usr" newest /usr && exec "$@"',
    str(LAYER),
]


def in_tree(*command: str) -> str:
    return subprocess.run(["chroot", TREE, *command], capture_output=True, text=True).stdout


def version_of(package: str) -> str:
    """Return the upstream version, such as 3.2.26."""
    return re.search(r"\d+(\.\d+)+", in_tree("dpkg-query", "-Wf", "${Version}", package))[0]


def in_layer(path: str | Path) -> Path:
    place = LAYER / Path(path).relative_to("/")
    place.parent.mkdir(parents=True, exist_ok=True)
    return place


def add_program(path: str) -> None:
    program = shutil.copy(TREE / path[1:], in_layer(path), follow_symlinks=False)
    libraries = [] if program.is_symlink() else re.findall(r"(/\S+) \(0x", in_tree("ldd", path))
    for library in map(Path, libraries):
        shutil.copy(TREE / in_tree("realpath", str(library)).strip()[1:], in_layer(OWN / library.name))
        if library.name.startswith("ld-"):
            # RPATH, unlike RUNPATH, also holds for the libraries' own libraries.
            run("patchelf", "--set-interpreter", OWN / library.name, program)
            run("patchelf", "--force-rpath", "--set-rpath", OWN, program)


def make_layer() -> None:
    shutil.rmtree(LAYER, ignore_errors=True)
    for path in in_tree("dpkg-query", "-L", *PACKAGES).splitlines():
        if re.match(r"/usr/(s?bin|libexec)/", path) and not (TREE / path[1:]).is_dir():
            add_program(path)
    dockerd = in_layer("/usr/sbin/dockerd")
    dockerd.rename(in_layer(OWN / "dockerd"))
    dockerd.write_text(DOCKERD)
    dockerd.chmod(0o755)


def main() -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    tree("base", "base")
    tree(TREE.name, "programs", "base", SUITE)
    keep(LAYER.name, digest_of([Path(__file__), TREE / "var/lib/dpkg/status"]), make_layer)


if __name__ == "__main__":
    main()
