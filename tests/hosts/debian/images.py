"""Build the disks and installers of `make test-hosts`, as root: ``python -m tests.hosts.debian.images``.

Only this step needs the network. All is kept in ``build/hosts``, and made again when its inputs change.
``SYSTEMD=unstable`` gives the machine the systemd of that suite of Debian.
"""

import hashlib
import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from tests.released.conftest import LATEST
from tests.released.promises import PACKAGES

ROOT = Path(__file__).resolve().parents[3]
CACHE = ROOT / "build/hosts"
RECIPE = Path(__file__).with_name("make-image")
MACHINE = f"systemd-{os.environ['SYSTEMD']}" if os.environ.get("SYSTEMD") else "machine"
"""The name of the tree and the disk that boot."""
RELEASE = LATEST
ENVIRONMENT = ("requirements.lock", "requirements-dev.lock", "scripts/setup")
PACKAGING = ("pyproject.toml", "setup.py", "README.md", "LICENSE", "scripts/dist.py", "scripts/install")
DISK_SIZE = "12G"


def digest_of(files: Iterable[Path], *more: str) -> str:
    return hashlib.sha256(b"\0".join([*map(Path.read_bytes, files), *map(str.encode, more)])).hexdigest()


def stamp_of(name: str) -> str:
    """Return the digest of what something in the cache was made of; empty if it is not there."""
    stamp = CACHE / f"{name}.done"
    return stamp.read_text() if stamp.exists() else ""


def keep(name: str, digest: str, make: Callable[[], object]) -> None:
    if stamp_of(name) != digest:
        print(f"test-hosts: making {CACHE / name}", file=sys.stderr)
        (CACHE / f"{name}.done").unlink(missing_ok=True)
        make()
        (CACHE / f"{name}.done").write_text(digest)


def run(*command: object) -> None:
    log = CACHE / "images.log"
    with log.open("w") as output:
        done = subprocess.run([*map(str, command)], stdout=output, stderr=output, cwd=ROOT)
    if done.returncode:
        sys.exit(f"{log.read_text()[-3000:]}\ntest-hosts: failed: {' '.join(map(str, command))}")


def tree(name: str, kind: str, parent: str = "", *suite: str) -> None:
    command = ["sh", RECIPE, kind, CACHE / name, parent and CACHE / parent, *suite]
    keep(name, digest_of([RECIPE]), lambda: run(*command))


def disk() -> None:
    (CACHE / f"{MACHINE}.raw").unlink(missing_ok=True)
    eager = "lazy_itable_init=0,lazy_journal_init=0"  # else the guest does it
    run("/sbin/mkfs.ext4", "-E", eager, "-d", CACHE / MACHINE, CACHE / f"{MACHINE}.raw", DISK_SIZE)


def in_builder(script: str) -> None:
    """Run a script in the builder's copy of the source. It trusts the authorities that this machine does."""
    builder = CACHE / "builder"
    shutil.copy("/etc/ssl/certs/ca-certificates.crt", builder / "etc/ssl/certs")
    apart = ("unshare", "--pid", "--fork", f"--mount-proc={builder}/proc", "chroot", builder)
    plain = (
        "env",
        "-u",
        "PYTHON",
        "-u",
        "PYTHONDONTWRITEBYTECODE",
        "PATH=/usr/local/bin:/usr/bin",
        "TMPDIR=/tmp",
        "CFLAGS=-O0 -g0",
    )
    run(*apart, *plain, "sh", "-ec", f"cd /source; {script}")


def copy_source(source: Path, release: str = "") -> None:
    """Copy this checkout's source, or a release's packages with today's libraries and installer."""
    shutil.rmtree(source, ignore_errors=True)
    (source / "scripts").mkdir(parents=True)
    for name in (*ENVIRONMENT, *PACKAGING, "CHANGELOG.md"):
        shutil.copy(ROOT / name, source / name)
    for name in ("docs", "protos"):
        shutil.copytree(ROOT / name, source / name)
    if release:
        shutil.unpack_archive(ROOT / f"tests/released/{release}/source.tar.xz", source)
        return
    for package in PACKAGES:
        shutil.copytree(
            ROOT / package, source / package, ignore=shutil.ignore_patterns("__pycache__", "*.so")
        )


def environment() -> None:
    copy_source(CACHE / "builder/source")
    in_builder("rm -rf /venv; sh scripts/setup /venv")


def installer(name: str, release: str = "") -> None:
    copy_source(CACHE / "builder/source", release)
    in_builder("/venv/bin/python scripts/dist.py dist")
    [built] = (CACHE / "builder/source/dist").glob("*.run")
    built.replace(CACHE / name)


def main() -> None:
    CACHE.mkdir(parents=True, exist_ok=True)
    tree("base", "base")
    tree("builder", "builder", "base")
    tree("machine", "machine", "base")
    if suite := os.environ.get("SYSTEMD"):
        tree(MACHINE, "newer", "machine", suite)
    keep(f"{MACHINE}.raw", stamp_of(MACHINE), disk)
    keep("venv", digest_of((ROOT / name for name in ENVIRONMENT), stamp_of("builder")), environment)
    digest = digest_of([ROOT / f"tests/released/{RELEASE}/source.tar.xz"], stamp_of("venv"))
    keep(f"{RELEASE}.run", digest, lambda: installer(f"{RELEASE}.run", RELEASE))
    source = [path for package in PACKAGES for path in sorted((ROOT / package).rglob("*"))]
    source = [path for path in source if path.is_file() and path.suffix != ".pyc"]
    digest = digest_of([*source, *(ROOT / name for name in PACKAGING)], stamp_of("venv"))
    keep("current.run", digest, lambda: installer("current.run"))


if __name__ == "__main__":
    main()
