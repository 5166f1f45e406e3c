"""The Node.js example client commits each offer exactly once, even if the leader is killed."""

import os
import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from journal.security.access import Access
from journal.security.authority import Authority
from journal.security.credentials import Tls
from journal.security.identity import owner_of
from journal.types import Revision
from synod.local import LocalCluster
from tests.journal.rpc.harness import CLUSTER, guest, served
from tests.journal.rpc.secure import made

pytestmark = pytest.mark.system


ROOT = Path(__file__).resolve().parents[3]
FOLDER = ROOT / "scripts" / "examples" / "node"


@pytest.fixture
def example(processes: LocalCluster) -> Iterator[subprocess.Popen[str]]:
    assert shutil.which("node") and (FOLDER / "node_modules").exists(), "`make setup-tests` installs both"
    # It starts at the first endpoint, so put the leader there: a forwarding follower would do the retries.
    leader = processes.endpoint(processes.leader())
    endpoints = sorted(processes.endpoints, key=lambda endpoint: endpoint != leader)
    command = ["node", str(FOLDER / "exactly_once.js"), ",".join(endpoints)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        yield process
        process.kill()


def accepted(example: subprocess.Popen[str]) -> int:
    """Read the example's next progress line, and return its count of accepted offers."""
    assert example.stdout is not None and example.stderr is not None
    line = example.stdout.readline()
    assert line, example.stderr.read()
    return int(line.split()[0])


def test_nodejs_example_commits_each_offer_once_when_the_leader_is_killed(
    example: subprocess.Popen[str], processes: LocalCluster
) -> None:
    assert accepted(example) == 100
    leader = processes.leader()
    assert leader is not None
    processes.kill_node(leader)
    try:
        before = accepted(example)
        while accepted(example) < before + 300:
            pass
        example.send_signal(signal.SIGINT)
        output, errors = example.communicate(timeout=60)
    finally:
        processes.start_node(leader)
        processes.wait_ready(30.0)
    assert (example.returncode, errors) == (0, ""), output
    assert "each exactly once: true" in output
    resent = int(output.splitlines()[-1].split()[6])
    assert resent > 0, "the leader was killed under its hands"


def test_tutorial_links_to_the_example_and_all_link_targets_exist() -> None:
    page = ROOT / "docs/tutorials/any-language.md"
    targets = {(page.parent / target).resolve() for target in re.findall(r"\]\(([^)#]+)\)", page.read_text())}
    assert set(FOLDER.glob("*.js")) <= targets
    assert [target for target in targets if not target.exists()] == []


def test_nodejs_example_has_at_most_270_lines_per_file() -> None:
    for path in FOLDER.glob("*.js"):
        assert len(path.read_text().splitlines()) <= 270, path.name


def test_npm_lock_file_pins_hashes_and_names_no_registry() -> None:
    lock = (FOLDER / "package-lock.json").read_text()
    assert lock.count('"integrity"') == lock.count('"node_modules/')
    assert "://" not in lock


def test_nodejs_example_with_a_certificate_commits_under_its_identity(tmp_path: Path) -> None:
    authority = Authority.new(CLUSTER)
    node = made(tmp_path / "node", authority, "node", "1")
    made(tmp_path / "ci", authority, "operator", "ci")

    @guest
    async def run() -> None:
        async with served(access=Access(node, Tls.ALLOW)) as here:
            process = await trio.lowlevel.open_process(
                ["node", str(FOLDER / "exactly_once.js"), here.endpoint],
                stdout=subprocess.PIPE,
                env={**os.environ, "SYNOD_IDENTITY": str(tmp_path / "ci")},
            )
            assert process.stdout is not None
            assert (await process.stdout.receive_some()).startswith(b"100 accepted")
            process.send_signal(signal.SIGINT)
            assert await process.wait() == 0
            async with here.connection.tail(Revision(0), []) as messages:
                commits = (await anext(messages)).commits
            assert {owner_of(commit.client) for commit in commits} == {"operator/ci"}

    run()
