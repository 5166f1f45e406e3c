"""Make the fixture of a release: what its programs were, what they wrote, and what a reader of that saw.

``python -m tests.released.make REVISION`` runs the commands of that git revision, in a folder of their own,
and leaves ``tests/released/REVISION/``:

* ``source.tar.xz``: its packages, to run its nodes beside today's;
* ``cluster.tar.xz``: its local cluster's folder: three nodes, two agents, a service, a queued run, history;
* ``snapshot.synod.xz``: a snapshot of the same;
* ``said.json``: what reads and the ECS API said of it;
* ``promises.json``: its protocols, importable modules and commands (``promises.py``).

With ``--code-only`` it leaves only the source and the promises: for a release whose tests run it to get data,
or whose data ``workloads.py`` or ``aged.py`` records.

The nodes' addresses are part of what they wrote, so they are the same in every run of the tests.
"""

from __future__ import annotations

import io
import json
import lzma
import os
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import boto3

from tests.released.promises import PACKAGES

HERE = Path(__file__).parent
BASE_PORT = 14_100
API_PORT = 14_900
ROUNDS, KEYS = 4, 200


def main(revision: str, *, code_only: bool = False) -> None:
    """Make the fixture of ``revision``."""
    target = HERE / revision
    target.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="synod-release-") as scratch:
        work = Path(scratch)
        present = _git("ls-tree", "--name-only", revision, *PACKAGES).decode().split()
        archive = _git("archive", revision, *present, "scripts/examples")
        (target / "source.tar.xz").write_bytes(lzma.compress(archive, preset=9))
        for part in (archive, _git("archive", revision, "README.md", "docs")):  # the manual promises too
            with tarfile.open(fileobj=io.BytesIO(part)) as source:
                unpack(source, work / "source")
        release = Release(work / "source", work / "cluster")
        promises = json.loads(release.python("-P", str(HERE / "promises.py")))
        (target / "promises.json").write_text(in_lines(promises))
        if code_only:
            return
        save(target, work, release.fill(work / "snapshot.synod"), "cluster")


def save(target: Path, work: Path, said: dict[str, Any], *folders: str) -> None:
    """Store what a release said, and the snapshot and the folders that it left in ``work``."""
    (target / "said.json").write_text(in_lines(said))
    (target / "snapshot.synod.xz").write_bytes(lzma.compress((work / "snapshot.synod").read_bytes()))
    with tarfile.open(target / "cluster.tar.xz", "w:xz") as archive:
        for name in folders:
            archive.add(work / name, name, filter=_without_logs)


def unpack(archive: tarfile.TarFile, place: Path) -> None:
    """Extract one of our own archives."""
    archive.extractall(place)


def _git(*arguments: str) -> bytes:
    return subprocess.run(["git", *arguments], capture_output=True, check=True, cwd=HERE.parents[1]).stdout


def in_lines(said: dict[str, Any]) -> str:
    """Return JSON that a person can compare: a line for each entry of each part."""
    parts = []
    for name, part in said.items():
        entries = part.items() if isinstance(part, dict) else [(None, part)]
        lines = [
            ("" if key is None else f"{json.dumps(key)}: ") + json.dumps(value, ensure_ascii=False)
            for key, value in entries
        ]
        whole = ",\n".join(lines)
        parts.append(f"{json.dumps(name)}: " + (f"{{\n{whole}\n}}" if isinstance(part, dict) else whole))
    return "{\n" + ",\n".join(parts) + "\n}\n"


def _without_logs(entry: tarfile.TarInfo) -> tarfile.TarInfo | None:
    is_log = entry.name.startswith("cluster/logs/") or Path(entry.name).name in ("LOG", "LOG.old", "LOCK")
    return None if is_log else entry


class Release:
    """The commands of a source tree, and a local cluster that they run."""

    def __init__(self, source: Path, folder: Path) -> None:
        self.source = source
        self.folder = folder

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        """Run a command on the cluster; return what it printed."""
        return self.python("-m", "synod", *arguments, "--dir", str(self.folder), stdin=stdin)

    def python(self, *arguments: str, stdin: str = "") -> str:
        """Run Python with this release's packages; return what it printed."""
        with self.start(*arguments) as process:
            out, err = process.communicate(stdin)
        if process.returncode:
            raise RuntimeError(f"{' '.join(arguments)}: {err}")
        return out

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start Python with this release's packages."""
        return subprocess.Popen(
            [sys.executable, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=self.source,
            env=os.environ | {"PYTHONPATH": str(self.source)},
        )

    def fill(self, snapshot: Path) -> dict[str, Any]:
        """Start the cluster, write to it what the fixture is to hold, and stop it; return what it said."""
        ports = ("--base-port", str(BASE_PORT), "--api-port", str(API_PORT))
        self("up", "--detach", "--nodes", "3", "--agents", "2", "--timeout", "90", *ports)
        try:
            past = self._write_history()
            ecs = self._use_the_api()
            self("put", "the end", "of what this release wrote")
            self("snapshot", "save", str(snapshot))
            scan = json.loads(self("scan", "--json"))
            reads = {str(at): json.loads(self("scan", "--json", "--at", str(at))) for at in past["at"]}
            return {"scan": scan, "past": reads, "compacted": past["compacted"], "ecs": ecs}
        finally:
            self("down")

    def _write_history(self) -> dict[str, Any]:
        at = []
        for turn in range(ROUNDS):
            offers = [
                {
                    "label": f"round {turn}",
                    "mutations": [{"put": f"bulk/{key:04}", "value": f"{turn}" * (key % 9)}],
                }
                for key in range(KEYS)
            ]
            self("offer", stdin=json.dumps(offers))
            at.append(json.loads(self("put", "greeting", f"hello {turn}", "--json"))["revision"])
        self("put", "ключ/鍵/🗝", "значение ‮ 値\n\x1b[31m")
        self("del", "bulk/0007")
        self("lease", "grant", "3600", "--id", "77")
        self("offer", stdin='{"mutations": [{"put": "leased", "value": "x", "lease": 77}]}')
        self("compact", str(at[1]))
        return {"at": at[2:], "compacted": at[1]}

    def _use_the_api(self) -> dict[str, Any]:
        ecs = boto3.client(
            "ecs",
            endpoint_url=f"http://127.0.0.1:{API_PORT}",
            region_name="us-east-1",
            aws_access_key_id="any",
            aws_secret_access_key="any",
        )
        ecs.register_task_definition(
            family="web",
            containerDefinitions=[
                {"name": "web", "image": "none", "command": ["sleep", "3600"], "cpu": 64, "memory": 32}
            ],
        )
        ecs.create_service(serviceName="web", taskDefinition="web:1", desiredCount=3)
        ecs.get_waiter("services_stable").wait(services=["web"], WaiterConfig={"Delay": 1, "MaxAttempts": 90})
        token = ecs.run_task(taskDefinition="web:1", clientToken="once")["tasks"][0]["taskArn"]
        self._queue_a_run()
        service = ecs.describe_services(services=["web"])["services"][0]
        return {
            "token": token,
            "service": {name: service[name] for name in ("serviceArn", "taskDefinition", "desiredCount")},
            "definition": ecs.describe_task_definition(taskDefinition="web:1")["taskDefinition"][
                "taskDefinitionArn"
            ],
        }

    def _queue_a_run(self) -> None:
        """Ask for more than there is room for, and leave it in the queue."""
        wants = ("--wait-for-capacity", "--cpu", "4000", "--memory", "8000", "--count", "3")
        with self.start(
            "-m", "synod", "run", *wants, "--dir", str(self.folder), "--", "sleep", "60"
        ) as waiting:
            assert waiting.stderr is not None
            next(line for line in waiting.stderr if "queued" in line)
            waiting.send_signal(signal.SIGINT)


if __name__ == "__main__":
    try:
        main(sys.argv[1], code_only="--code-only" in sys.argv[2:])
    finally:
        shutil.rmtree(HERE / "__pycache__", ignore_errors=True)
