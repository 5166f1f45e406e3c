"""A Docker engine of the tests' own (``tests.chaos.dockerd``); nothing of the machine's is touched."""

import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.chaos.dockerd import IMAGE, Dockerd, image_tar

__all__ = ["IMAGE", "Dockerd", "dockerd", "image_tar"]

GVISOR = {"path": "runsc", "runtimeArgs": ["--network=none"]}
"""Only sandboxes use it. Debian 12's cannot set up a network on recent kernels."""


@contextmanager
def dockerd(
    inside: Sequence[str] = (), bridge: str = "", options: Sequence[str] = (), *, gvisor: bool = False
) -> Iterator[Dockerd]:
    """Start an engine with its image; stop it, with all in it, at the end. Arguments as ``Dockerd``.

    With ``gvisor``, every start of an agent costs a container, in which it tries that.
    """
    # Not under pytest's folder: the path of a socket has at most 107 characters.
    folder = Path(tempfile.mkdtemp(prefix="synod-docker-", dir="/tmp"))
    engine = Dockerd(folder, inside, bridge)
    engine.options += tuple(options)
    engine.runtimes = {"runsc": GVISOR} if gvisor else {}
    if not bridge:
        engine.make_bridge()
    try:
        try:
            engine.start()
            engine.import_image()
            yield engine
            engine.remove_containers()
        finally:
            engine.stop()
    finally:
        if not bridge:
            engine.remove_bridge()
        # An engine leaves the host's network namespace mounted, and with live-restore also its data.
        subprocess.run(
            ["umount", folder / "data", folder / "exec/netns/default"], capture_output=True, check=False
        )
        shutil.rmtree(folder, ignore_errors=True)
