"""A private Docker engine for chaos runs and tests, with its own socket, data and bridge.

It needs root and Debian's ``docker.io`` and ``busybox-static``. The engine writes no firewall
rules and forwards no packets; published ports go through its userland proxy. Its only image is built
from busybox, so nothing is pulled.
"""

import io
import itertools
import json
import os
import signal
import subprocess
import tarfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil
import trio

from agent.docker.api import DockerApi, DockerAway, DockerError
from agent.docker.bridges import NETWORK

IMAGE = "synod-test:1"
START_S_MAX = 60.0
STOP_S_MAX = 30.0
BUSYBOX = Path("/bin/busybox")
_numbers = itertools.count()


class Dockerd:
    """A dockerd process. It can be stopped and restarted while its containers keep running (live-restore)."""

    def __init__(self, folder: Path, inside: Sequence[str] = (), bridge: str = "") -> None:
        """``inside`` prefixes dockerd's command, to enter a namespace, say. ``bridge`` is the name of its
        network bridge, or "none" for no bridge."""
        self.folder = folder
        self.socket = folder / "docker.sock"
        number = next(_numbers)  # a test module's engine may run alongside the session-wide one
        self.bridge = bridge or f"syn{os.getpid():x}-{number}"
        self.options: tuple[str, ...] = (
            *("--iptables=false", "--ip6tables=false", "--ip-forward=false", "--ip-masq=false"),
            *("--bridge", self.bridge, "--live-restore"),
        )
        self.runtimes: dict[str, object] = {}
        self._inside = inside
        self._subnet = f"10.{200 + os.getpid() % 50}.{(os.getpid() // 50 + number) % 256}.1/24"
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        (self.folder / "daemon.json").write_text(json.dumps({"runtimes": self.runtimes}))
        with (self.folder / "dockerd.log").open("ab") as log:
            self._process = subprocess.Popen(
                [
                    *self._inside,
                    *("dockerd", "--config-file", str(self.folder / "daemon.json")),
                    *("--host", f"unix://{self.socket}", "--pidfile", str(self.folder / "pid")),
                    *("--data-root", str(self.folder / "data"), "--exec-root", str(self.folder / "exec")),
                    *(*self.options, "--log-level", "warn"),
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                # Each container starts several Go programs; GOGC avoids garbage collection during startup.
                env={**os.environ, "PATH": os.environ.get("PATH", "") + ":/usr/sbin:/sbin", "GOGC": "400"},
            )
        trio.run(self._until_ready)

    def stop(self) -> None:
        """Stop the engine, and leave its containers running."""
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.wait(STOP_S_MAX)
            finally:
                self._process.kill()
                self._process.wait()
                self._process = None

    def kill(self) -> None:
        """Kill the engine and then its containers, so that it cannot report their exits."""
        assert self._process is not None
        others = self.processes()
        self._process.kill()
        self._process.wait()
        self._process = None
        for process in others:
            with suppress(psutil.NoSuchProcess):
                process.kill()

    def processes(self) -> set[psutil.Process]:
        """Return the engine's containerd, shims and container processes, without querying the engine.

        The result is empty if the engine uses the host's containerd, as it does unless ``/run`` is masked.
        """
        processes: set[psutil.Process] = set()
        for process in psutil.process_iter():
            with suppress(psutil.NoSuchProcess):
                if any(word.startswith(f"{self.folder}/exec/containerd/") for word in process.cmdline()):
                    processes.update([process, *process.children(recursive=True)])
        return processes

    @property
    def is_started(self) -> bool:
        return self._process is not None

    @contextmanager
    def paused(self) -> Iterator[None]:
        assert self._process is not None
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def make_bridge(self) -> None:
        _ip("link", "add", self.bridge, "type", "bridge")
        _ip("addr", "add", self._subnet, "dev", self.bridge)
        _ip("link", "set", self.bridge, "up")

    def remove_bridge(self) -> None:
        _ip("link", "del", self.bridge)

    def import_image(self) -> None:
        name, _, tag = IMAGE.partition(":")

        async def load(api: DockerApi) -> None:
            await api.import_image(image_tar(), name, tag)

        self.call(load)

    def remove_containers(self) -> None:
        async def clear(api: DockerApi) -> None:
            for container in await api.containers([]):
                await api.remove(container["Id"], force=True)
            for network in await api.networks([NETWORK]):  # their bridges would outlive the engine
                await api.remove_network(network["Id"])

        self.call(clear)

    def call(self, act: Callable[[DockerApi], object]) -> Any:
        """Run ``act`` with a new API client, for a synchronous caller."""

        async def run() -> Any:
            api = DockerApi(self.socket)
            try:
                return await act(api)  # type: ignore[misc]
            finally:
                await api.aclose()

        return trio.run(run)

    async def _until_ready(self) -> None:
        deadline = time.monotonic() + START_S_MAX
        api = DockerApi(self.socket)
        try:
            while True:
                try:
                    await api.version()
                    return
                except DockerAway, DockerError:
                    assert self._process is not None
                    log = self.folder / "dockerd.log"
                    if self._process.poll() is not None or time.monotonic() > deadline:
                        raise RuntimeError(f"dockerd did not start:\n{log.read_text()[-4000:]}") from None
                    await trio.sleep(0.05)
        finally:
            await api.aclose()


def image_tar(**files: bytes) -> bytes:
    """Return the image's root file system as a tar: busybox with all its applets, /tmp, and ``files``."""
    names = subprocess.run([BUSYBOX, "--list"], capture_output=True, text=True, check=True).stdout.split()
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as tar:
        for folder, mode in (("bin", 0o755), ("tmp", 0o1777), ("etc", 0o755), ("root", 0o700)):
            entry = tarfile.TarInfo(folder)
            entry.type, entry.mode = tarfile.DIRTYPE, mode
            tar.addfile(entry)
        _add(tar, "bin/busybox", BUSYBOX.read_bytes(), 0o755)
        _add(tar, "etc/passwd", b"root:x:0:0::/root:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n", 0o644)
        _add(tar, "etc/group", b"root:x:0:\nnogroup:x:65534:\n", 0o644)
        for name, content in files.items():
            _add(tar, name, content, 0o644)
        for name in names:
            if name != "busybox":
                link = tarfile.TarInfo(f"bin/{name}")
                link.type, link.linkname = tarfile.SYMTYPE, "busybox"
                tar.addfile(link)
    return packed.getvalue()


def _add(tar: tarfile.TarFile, name: str, data: bytes, mode: int) -> None:
    entry = tarfile.TarInfo(name)
    entry.size, entry.mode = len(data), mode
    tar.addfile(entry, io.BytesIO(data))


def _ip(*words: str) -> None:
    path = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
    subprocess.run(["ip", *words], check=True, capture_output=True, env={**os.environ, "PATH": path})
