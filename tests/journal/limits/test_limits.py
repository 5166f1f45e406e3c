"""At the edge of each limit the cluster keeps its leader and its nodes. Past it, the refusal is quick."""

import re
import shutil
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from scripts.bench.capped import capped_cluster
from tests.journal.limits import of_applications, of_calls, of_etcd, of_offers, of_state  # noqa: F401
from tests.journal.limits.nodes import Nodes
from tests.journal.limits.table import OUT_OF_REACH, ROWS

REFERENCE = Path(__file__).parents[3] / "docs/reference"
ELECTION_TIMEOUT_MS = 10_000
"""So long that a busy machine causes no election."""


def rows(*, is_costly):
    return [pytest.param(row.drive, id=row.drive.__name__) for row in ROWS if row.is_costly == is_costly]


@contextmanager
def three_nodes(folder):
    try:
        with capped_cluster(folder, ["--election-timeout-ms", str(ELECTION_TIMEOUT_MS)]) as capped:
            yield capped
    finally:
        for data in folder.glob("node-*"):  # gigabytes; the logs stay
            shutil.rmtree(data)


def run(drive, capped):
    with ExitStack() as stack:
        nodes = Nodes(capped, stack)
        try:
            drive(nodes)
            nodes.check_unharmed()
        finally:
            print(f"peaks in MiB: {capped.peaks_mib}; killed: {capped.killed}")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with three_nodes(tmp_path_factory.mktemp("limits")) as capped:
        yield capped


@pytest.mark.slow
@pytest.mark.parametrize("drive", rows(is_costly=False))
def test_limit_holds_at_its_edge_and_refuses_past_it(drive, shared):
    run(drive, shared)


@pytest.mark.long
@pytest.mark.timeout(1_200)
@pytest.mark.parametrize("drive", rows(is_costly=True))
def test_costly_limit_holds_at_its_edge_and_refuses_past_it(drive, tmp_path):
    with three_nodes(tmp_path) as capped:
        run(drive, capped)


def test_table_has_exactly_the_documented_limits():
    of_nodes = (
        (REFERENCE / "options.md").read_text().split("\n## Limits\n")[1].split("\n### The AWS API\n")[0]
    )
    of_api = (REFERENCE / "etcd.md").read_text().split("\n## Limits\n")[1].split("\n#")[0]
    of_quotas = (REFERENCE / "security.md").read_text().split("\n### Quotas\n")[1].split("\n#")[0]
    documented = {
        *re.findall(r"`((?:quota|reserved)_\w+)`", of_quotas),
        *re.findall(r"^\| `(\w+)` \|", of_nodes, re.MULTILINE),
        *re.findall(r"^\| (.+?) \|", of_api, re.MULTILINE),
    }
    assert documented - {"Item"} == {limit for row in ROWS for limit in row.limits} | OUT_OF_REACH.keys()
