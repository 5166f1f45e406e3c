"""A Debian machine under qemu, and the link that it is on."""

import base64
import ctypes
import json
import os
import shutil
import socket
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from tests.hosts.debian.images import CACHE, MACHINE
from tests.registry import registry

ROUTER, ADDRESS = "192.0.2.1", "192.0.2.2"
REGISTRY, FILES = f"{ROUTER}:5000", f"{ROUTER}:8000"
OUTSIDE = "outside.example"
"""A name of the router, which only its DNS server knows."""
DEADLINE_S = 1800.0
"""For a step that takes a real machine a minute."""
CLONE_NEWNET = 0x40000000
KERNEL_OPTIONS = (
    "root=/dev/vda rw console=ttyS0 loglevel=5 systemd.show_status=no net.ifnames=0",
    # With fixed addresses qemu translates a library once, and not for each process.
    "norandmaps mitigations=off init_on_alloc=0 audit=0 nowatchdog tsc=reliable",
)


def until[T](holds: Callable[[], T], what: str, deadline_s: float = DEADLINE_S) -> T:
    """Poll until ``holds`` returns something true. A failed assertion or connection counts as not yet."""
    ends = time.monotonic() + deadline_s
    while True:
        try:
            if result := holds():
                return result
            last: object = result
        except (AssertionError, OSError) as error:
            last = error
        assert time.monotonic() < ends, f"not within {deadline_s:g} s: {what}: {last}"
        time.sleep(8)


@contextmanager
def running(*command: object) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen([*map(str, command)], stdin=subprocess.DEVNULL) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def link() -> Iterator[None]:
    """Move this thread into a new network namespace, as the guest's router and its servers."""
    libc = ctypes.CDLL(None, use_errno=True)
    with Path("/proc/thread-self/ns/net").open() as former, ExitStack() as stack:
        assert libc.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        stack.callback(libc.setns, former.fileno(), CLONE_NEWNET)
        # A saved guest remembers the router's hardware address.
        script = f"""link set lo up
            tuntap add tap0 mode tap
            link set tap0 address 02:00:00:00:00:01 up
            address add {ROUTER}/24 dev tap0"""
        subprocess.run(["ip", "-batch", "-"], input=script, text=True, check=True)
        stack.enter_context(registry((ROUTER, 5000)))
        stack.enter_context(running("busybox", "httpd", "-f", "-p", FILES, "-h", CACHE))
        yield


class Done(NamedTuple):
    code: int
    out: str
    err: str


class Guest:
    """Commands reach it through qemu's guest agent, whatever its address and its firewall."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.disk = folder / "disk.qcow2"
        self.console = folder / "console.log"
        self._power, self._dhcp = ExitStack(), ExitStack()

    def start_new(self) -> None:
        base = CACHE / f"{MACHINE}.raw"
        subprocess.run(["qemu-img", "create", "-qf", "qcow2", "-F", "raw", "-b", base, self.disk], check=True)
        self.power_on()

    def save(self, file: Path) -> None:
        """Keep its disk and memory for ``resume``, and switch it off."""
        with self._connected("monitor") as call:
            call("qmp_capabilities")
            call("stop")
            assert not call("human-monitor-command", **{"command-line": "savevm saved"})
        self.cut_power()
        shutil.move(self.disk, file)

    def resume(self, file: Path) -> None:
        shutil.copy(file, self.disk)
        self.power_on("-loadvm", "saved")

    def power_on(self, *options: str) -> None:
        boot = CACHE / MACHINE / "boot"
        [kernel] = boot.glob("vmlinuz-*")
        qemu = running(
            *("qemu-system-x86_64", "-nodefaults", "-display", "none", "-m", 3072),
            # While it works, its clock counts instructions, one a nanosecond. So it is a slow machine that
            # keeps its timeouts, however slow the emulation is and however busy this machine.
            *("-accel", "tcg", "-icount", "shift=0", "-cpu", "Westmere", "-device", "virtio-rng-pci"),
            *("-kernel", kernel, "-initrd", boot / "initrd", "-append", " ".join(KERNEL_OPTIONS)),
            *("-drive", f"file={self.disk},if=virtio,cache=unsafe"),  # this machine keeps its power
            *("-nic", "tap,ifname=tap0,script=no,downscript=no,model=virtio-net-pci"),
            *("-chardev", f"file,id=console,path={self.console},append=on", "-serial", "chardev:console"),
            *("-qmp", f"unix:{self.folder}/monitor,server=on,wait=off"),
            *("-chardev", f"socket,id=agent,path={self.folder}/agent,server=on,wait=off"),
            *("-device", "virtio-serial"),
            *("-device", "virtserialport,chardev=agent,name=org.qemu.guest_agent.0"),
            *options,
        )
        process = self._power.enter_context(qemu)
        until(lambda: process.poll() is not None or self.boot_id(), "the guest boots")
        assert process.poll() is None, "qemu has ended: see its standard error"

    def cut_power(self) -> None:
        self._power.close()

    def reboot(self) -> None:
        before = self.boot_id()
        self.ok("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
        until(lambda: self.boot_id() != before, "the guest reboots")

    def boot_id(self) -> str:
        return self.ok("cat /proc/sys/kernel/random/boot_id")

    def start_dhcp(self) -> None:
        """Start the router's server of addresses and names."""
        dnsmasq = running(
            *(
                "dnsmasq",
                "--keep-in-foreground",
                "--pid-file=",
                "--user=root",
                "--conf-file=/dev/null",
                "--no-resolv",
                "--no-hosts",
                "--local=/#/",
            ),
            *(f"--log-facility={self.folder}/dnsmasq.log", "--quiet-dhcp", "--leasefile-ro", "--no-ping"),
            *("--dhcp-authoritative", f"--dhcp-range={ADDRESS},{ADDRESS},infinite"),
            f"--host-record={OUTSIDE},{ROUTER}",
        )
        self._dhcp.enter_context(dnsmasq)

    def stop_dhcp(self) -> None:
        self._dhcp.close()

    def close(self) -> None:
        self.cut_power()
        self.stop_dhcp()
        self.disk.unlink(missing_ok=True)

    def run(self, script: str) -> Done:
        """Run a script as root."""
        environment = ["PATH=/usr/local/bin:/usr/sbin:/usr/bin", "HOME=/root", "LANG=C.UTF-8"]
        ends = time.monotonic() + DEADLINE_S
        command = {"path": "/bin/sh", "arg": ["-ec", script], "env": environment, "capture-output": True}
        started = self._ask_agent("guest-exec", **command)
        pause_s = 0.5  # each question costs the guest time
        while not (status := self._ask_agent("guest-exec-status", **started))["exited"]:
            assert time.monotonic() < ends, f"not within {DEADLINE_S:g} s: {script}"
            time.sleep(pause_s := min(pause_s * 1.3, 5))
        out, err = (base64.b64decode(status.get(f"{name}-data", "")).decode() for name in ("out", "err"))
        return Done(status.get("exitcode", -1), out, err)

    def ok(self, script: str) -> str:
        done = self.run(script)
        assert done.code == 0, f"{script}: exit code {done.code}\n{done.out}{done.err}"
        return done.out

    def _ask_agent(self, command: str, **arguments: object) -> Any:
        """It has one connection at a time, so none is kept: a person may want to look at the guest too."""
        if self.console.exists() and b"Kernel panic" in self.console.read_bytes():
            raise RuntimeError(f"the guest's kernel has panicked: see {self.console}")  # `until` gives up
        with self._connected("agent") as call:
            call("guest-sync", id=time.time_ns())
            return call(command, **arguments)

    @contextmanager
    def _connected(self, name: str) -> Iterator[Callable[..., Any]]:
        """Yield a function that calls qemu's monitor or the guest agent, which speak the same protocol."""
        with socket.socket(socket.AF_UNIX) as channel, channel.makefile("rb") as replies:
            channel.connect(str(self.folder / name))

            def call(command: str, **arguments: object) -> Any:
                is_greeting = command == "guest-sync"  # lost if no agent runs yet
                channel.settimeout(30 if is_greeting else 300)
                request = json.dumps({"execute": command, "arguments": arguments}).encode()
                channel.sendall(b"\xff" * is_greeting + request + b"\n")  # that byte ends a partial request
                for line in replies:
                    with suppress(ValueError):
                        reply = json.loads(line)
                        if is_greeting and reply.get("return") != arguments["id"]:
                            continue  # for an earlier connection
                        assert "error" not in reply, reply
                        if "return" in reply:
                            return reply["return"]
                raise ConnectionError("qemu has ended")

            yield call
