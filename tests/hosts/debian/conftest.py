"""Each test gets a machine of its own that already runs the workloads: one is set up once, and saved."""

import shutil
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import pytest

from tests.hosts.debian import images
from tests.hosts.debian.guest import Guest, link
from tests.hosts.debian.images import CACHE, MACHINE
from tests.hosts.debian.workloads import Site


@contextmanager
def machine(name: str) -> Iterator[Site]:
    """Yield one that is off. Its logs end up in ``build/hosts/logs/NAME``."""
    logs = CACHE / "logs" / name
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    with (
        tempfile.TemporaryDirectory(prefix="synod-guest-") as folder,
        link(),
        closing(Guest(Path(folder))) as guest,
    ):
        guest.console = logs / "console.log"
        guest.start_dhcp()
        site = Site(guest)
        try:
            yield site
        finally:
            with suppress(AssertionError, OSError):
                (logs / "journal.log").write_text(guest.ok("journalctl --no-hostname -o short-monotonic"))
                (logs / "tasks.log").write_text(site.synod("ps", "--all"))


def saved(installer: str) -> Path:
    """Return a saved machine that was made from an installer in the cache."""
    name = f"{MACHINE}-{Path(installer).stem}.qcow2"
    stamps = images.stamp_of(f"{MACHINE}.raw"), images.stamp_of(installer)
    assert all(stamps), "the images are not built: run make test-hosts"

    def make() -> None:
        with machine(f"create-{Path(name).stem}") as site:
            site.guest.start_new()
            site.create(installer)
            site.guest.save(CACHE / name)

    harness = [Path(__file__).with_name(file) for file in ("guest.py", "workloads.py")]
    images.keep(name, images.digest_of(harness, *stamps), make)
    return CACHE / name


def resumed(file: Path, test: str) -> Iterator[Site]:
    with machine(test) as site:
        site.guest.resume(file)
        site.attach()
        site.is_well()
        yield site


@pytest.fixture(scope="session")
def current() -> Path:
    return saved("current.run")


@pytest.fixture
def site(current: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    yield from resumed(current, request.node.name)


@pytest.fixture
def released_site(request: pytest.FixtureRequest) -> Iterator[Site]:
    yield from resumed(saved(f"{images.RELEASE}.run"), request.node.name)
