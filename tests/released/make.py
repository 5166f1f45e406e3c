"""Record a release: ``python -m tests.released.make COMMIT [PART...]``, as root.

It runs the code of that commit, and writes these parts to ``tests/released/COMMIT/``:

* ``source``: ``source.tar.xz``, its packages, to run beside today's. Only the latest release keeps it;
* ``promises``: ``promises.json``, its protocols and commands. Only the latest release keeps it;
* ``records``: ``records.txt``, the stored form of its records;
* for each module NAME of ``recorders/``: ``NAME.tar.xz``, the directories and snapshots that the release
  wrote, and ``NAME.json``, what it said of them.

Without PART it writes all that a new release needs. Add the commit to ``VERSIONS`` in ``conftest.py``, and
the tests open its data.

The release runs in namespaces of its own, so its data holds no name or id of this machine. The keys in the
recordings protect nothing else. Releases 0.1.0 and 0.2.0 need a Python that has ``os.pidfd_open``.
"""

import importlib
import io
import json
import lzma
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from tests.released.release import Release

HERE = Path(__file__).parent
PARTS = ("source", "promises", "records", "nodes", "services", "workloads", "aged")
PAST_PARTS = ("merged", "unindexed", "machine")
"""Data of a kind that only an earlier release writes."""
BESIDE_PACKAGES = ("scripts/examples", "pyproject.toml", "setup.py")
"""``tests/hosts`` builds the release's installer with the last two."""
WORK = Path("/media")
DATA = WORK / "data"
ENCLOSE = f"""
mount -t tmpfs work {WORK}; mount -t tmpfs run /run; hostname recorder; ip link set lo up
echo 00000000-0000-4000-8000-000000000000 > {WORK}/boot
mount --bind {WORK}/boot /proc/sys/kernel/random/boot_id
printf '%032d\\n' 1 > {WORK}/machine; [ ! -e /etc/machine-id ] || mount --bind {WORK}/machine /etc/machine-id
mkdir {WORK}/python; mount --bind "$1" {WORK}/python; shift
env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin HOME={WORK} LOGNAME=ann {WORK}/python/bin/python "$@"
"""
"""Tasks' files hold their agent's environment, so that is emptied too."""


def main() -> None:
    commit, *parts = sys.argv[1:] or [""]
    if not commit or not {*parts} <= {*PARTS, *PAST_PARTS}:
        sys.exit(f"usage: python -m tests.released.make COMMIT [{'|'.join(PARTS + PAST_PARTS)}]...")
    if Path(sys.prefix).parent != WORK:
        unshare = ["unshare", "--mount", "--net", "--uts", "--pid", "--kill-child", "--mount-proc"]
        again = ["-m", "tests.released.make", *sys.argv[1:]]
        os.execvp("unshare", [*unshare, "sh", "-ec", ENCLOSE, "sh", sys.prefix, *again])
    make(commit, parts or PARTS)


def make(commit: str, parts: Sequence[str]) -> None:
    project = tomllib.loads(_git("show", f"{commit}:pyproject.toml").decode())
    packages = [name.rstrip("*") for name in project["tool"]["setuptools"]["packages"]["find"]["include"]]
    paths = _git("ls-tree", "--name-only", commit, *packages, *BESIDE_PACKAGES).decode().split()
    archive, target = _git("archive", commit, *paths), HERE / commit
    release = Release(WORK / "source", DATA / "cluster")
    for content in (archive, _git("archive", commit, "README.md", "docs")):  # the manual promises too
        with tarfile.open(fileobj=io.BytesIO(content)) as files:
            files.extractall(release.source)
    _prolong_certificates(release.source)
    target.mkdir(exist_ok=True)
    for part in parts:
        print(f"{commit}: {part}", file=sys.stderr)
        if part == "source":
            (target / "source.tar.xz").write_bytes(lzma.compress(archive, preset=9))
        elif part == "promises":
            promises = json.loads(release.python("-P", str(HERE / "promises.py")))
            (target / "promises.json").write_text(in_lines(promises))
        elif part == "records":
            (target / "records.txt").write_text(release.python("-P", str(HERE / "records.py")))
        else:
            _record(part, release, target)


def _record(name: str, release: Release, target: Path) -> None:
    """Run a recorder, and store all that it leaves in ``DATA``."""
    DATA.mkdir()
    try:
        said = importlib.import_module(f"tests.released.recorders.{name}").record(release, DATA)
    except Exception:
        for log in sorted(DATA.glob("*/logs/*.log")):  # they end with the namespace
            print(f"{log}:", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
        raise
    (target / f"{name}.json").write_text(in_lines(said))
    with tarfile.open(target / f"{name}.tar.xz", "w:xz") as archive:
        for path in sorted(DATA.iterdir()):
            archive.add(path, path.name, filter=_without_logs)
    shutil.rmtree(DATA)


def _prolong_certificates(source: Path) -> None:
    """Make the CA and its first certificates last a century. ``synod up`` replaces those that expire."""
    if (file := source / "journal/security/authority.py").exists():
        text, count = re.subn(r"(?m)^(\w*LIFE = timedelta)\(days=\d+\)", r"\1(days=36500)", file.read_text())
        assert count == 2, f"{file} must set the life of certificates and that of the authority"
        file.write_text(text)


def _git(*arguments: str) -> bytes:
    command = ["git", "-c", "safe.directory=*", *arguments]
    return subprocess.check_output(command, cwd=HERE.parents[1])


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
    is_log = re.match(r"\w+/logs/", entry.name) or Path(entry.name).name in ("LOG", "LOG.old", "LOCK")
    return None if is_log else entry


if __name__ == "__main__":
    main()
