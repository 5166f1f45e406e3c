"""Machines made of namespaces: each has its own network, processes, host name, /etc, /opt and /var/lib."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from agent.supervision.isolation import CLONE_NEWNET, call_libc
from tests.support.waiting import until
from tests.synod.cli.conftest import Done

PYTHON = Path(sys.executable).resolve()
FIRST_IN_PATH = "/run/bin"
ENVIRONMENT = {
    "PATH": f"{FIRST_IN_PATH}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "PYTHON": str(PYTHON),
    "XDG_STATE_HOME": "/var/lib/state",  # root's home is the real one
}

BOOT = """
set -e
hostname "$1"; ip link set lo up
mkdir -p own/var own/opt own/etc was; for each in opt etc; do mount -t tmpfs -o mode=755 own own/$each; done
cp -a /etc/. own/etc; chmod 755 own/var
for path in /opt /usr/local/bin; do  # what is there stays visible: Python may be among it
    mkdir -p "own$path" "was$path"; mount --bind "$path" "was$path"
    for each in $(ls "$path" | grep -vx synod); do
        if [ -L "$path/$each" ]; then cp -P "$path/$each" "own$path/"
        elif [ -d "$path/$each" ]; then mkdir "own$path/$each"; mount --bind "$path/$each" "own$path/$each"
        else ln -s "$PWD/was$path/$each" "own$path/"; fi
    done
    mount --rbind "own$path" "$path"
done
mount --bind own/etc /etc; mount --bind own/var /var/lib; mount -t tmpfs -o mode=755 run /run
echo up
while :; do sleep 3600; done
"""


class Switch:
    """A network of its own, with a bridge."""

    def __init__(self) -> None:
        script = "ip link add lan type bridge && ip link set lan up && echo up && exec sleep 3600"
        self.process = _booted(["unshare", "--net", "sh", "-c", script])

    def plug(self, number: int, pid: int) -> None:
        script = f"ip link add m{number} master lan up type veth peer name eth0 netns {pid}"
        subprocess.run(
            ["nsenter", "-n", "-t", str(self.process.pid), *script.split()], check=True, env=ENVIRONMENT
        )

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


class Host:
    """The machine ``mN`` at 10.0.0.N."""

    def __init__(self, folder: Path, switch: Switch, number: int, *, systemd: bool = False) -> None:
        self.name, self.address = f"m{number}", f"10.0.0.{number}"
        self.folder = folder / self.name
        self.folder.mkdir()
        self.data = self.folder / "own/var/synod-machine"
        self._started: list[subprocess.Popen[bytes]] = []
        spaces = ["--net", "--mount", "--uts", "--pid", "--fork", "--kill-child", "--mount-proc"]
        self._init = _booted(["unshare", *spaces, "sh", "-c", BOOT, "boot", self.name], self.folder)
        self._pid = pid = int(Path(f"/proc/{self._init.pid}/task/{self._init.pid}/children").read_text())
        self._enter = ["nsenter", "-n", "-m", "-u", "-p", "-t", str(pid), "sh", "-c"]
        self.with_its_files = ["nsenter", "-m", "-t", str(pid)]
        switch.plug(number, pid)
        self.ok(f"ip address add {self.address}/24 dev eth0 && ip link set eth0 up")
        if systemd:
            script = self.folder / "own/usr/local/bin/systemctl"
            script.write_text(f"#!{PYTHON} -IS\n{Path(__file__).with_name('systemctl.py').read_text()}")
            script.chmod(0o755)
            self.ok("mkdir -p /run/systemd/system /etc/systemd/system")

    @property
    def machine_name(self) -> str:
        return str(json.loads((self.data / "machine.json").read_text())["name"])

    @contextmanager
    def network(self) -> Iterator[None]:
        """Move this thread, and the threads and programs that it starts, into the machine's network."""
        with (
            Path("/proc/thread-self/ns/net").open() as own,
            Path(f"/proc/{self._pid}/ns/net").open() as other,
        ):
            call_libc("setns", other.fileno(), CLONE_NEWNET)
            try:
                yield
            finally:
                call_libc("setns", own.fileno(), CLONE_NEWNET)

    def run(self, line: str, stdin: str = "") -> Done:
        command = [*self._enter, line]
        try:
            done = subprocess.run(
                command, input=stdin, env=ENVIRONMENT, capture_output=True, text=True, timeout=200
            )
        except subprocess.TimeoutExpired as late:
            late.add_note(f"It has printed: {late.stderr!r}")
            raise
        return Done(done.returncode, done.stdout, done.stderr)

    def ok(self, line: str, stdin: str = "") -> Done:
        done = self.run(line, stdin)
        assert done.code == 0, (line, done)
        return done

    def sign_in(self, server: Host, user: str) -> None:
        """Create a user at a server, and keep the variables of its access key in /run/key."""
        key = server.ok(f"synod user create {user} --endpoint-url https://{server.address}:8400").out
        [authority] = re.findall(r"AWS_CA_BUNDLE=(\S+)", key)
        self.ok("cat > /run/ca.pem", server.ok(f"cat {authority}").out)
        self.ok("cat > /run/key", key.replace(authority, "/run/ca.pem"))

    def converse(self, line: str) -> subprocess.Popen[str]:
        """Start a command with pipes for its input and output."""
        pipe = subprocess.PIPE
        return subprocess.Popen([*self._enter, line], env=ENVIRONMENT, stdin=pipe, stdout=pipe, text=True)

    def start(self, line: str) -> Path:
        """Start a command that stays in the foreground; return the file with its output."""
        log = self.folder / f"command-{len(self._started)}.log"
        with log.open("wb") as file:
            command = [*self._enter, f"echo $$ > /run/foreground; exec {line}"]
            self._started.append(
                subprocess.Popen(command, env=ENVIRONMENT, stdin=subprocess.DEVNULL, stdout=file, stderr=file)
            )
        return log

    def said(self, log: Path, text: str = "Running in the foreground") -> str:
        """Wait until the last command has printed ``text``; return all that it has."""
        until(lambda: text in log.read_text() or self._started[-1].poll() is not None, f"{text} in {log}")
        assert text in log.read_text(), log.read_text()
        return log.read_text()

    def interrupt(self) -> int:
        self.ok("kill $(cat /run/foreground)")
        return self.ended()

    def ended(self) -> int:
        return self._started[-1].wait(120)

    def close(self) -> None:
        """Cut its power."""
        if self._init.returncode is None:
            self._init.kill()
            self._init.communicate()
        for process in self._started:
            process.wait(60)


def _booted(command: list[str], folder: Path | None = None) -> subprocess.Popen[bytes]:
    process = subprocess.Popen(command, stdout=subprocess.PIPE, cwd=folder, env=ENVIRONMENT)
    assert process.stdout is not None and process.stdout.readline() == b"up\n"
    return process
