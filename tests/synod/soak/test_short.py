"""The short form of ``make soak``: churn on a real cluster leaves no records behind."""

import gc
from collections import Counter

import pytest

from journal import sync
from journal.program.logfile import SIZE_VARIABLE
from journal.rpc.client.link import Reply
from synod.local import LocalCluster
from synod.local.state import free_ports
from tests.soak.churn import Churn, short_periods
from tests.soak.judge import DISK, MEMORY, OPEN_FILES
from tests.soak.measure import record_sizes, sample
from tests.soak.run import start
from tests.support.waiting import until

pytestmark = pytest.mark.slow


LOG_KIB = 2
AT_REST = {
    "cluster": 1,
    **dict.fromkeys(("instance", "capacity", "alive", "inventory"), 1),
    **dict.fromkeys(("task", "status"), 2),
    "service": 4,  # the service, its rollout and the index of its two tasks
    "taskdef": 3,  # the current release, the short task and one placeholder
    "sqs": 5,  # two queues, their sizes and the total
    "events": 3,  # the rule, the cursor and the dispatcher's lock
}
RECORD_BYTES_MAX = 40_000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("soak") / "cluster"
    options = {"nodes": 1, "agents": 1, "schedulers": 1, "api_port": free_ports(1)[0], "tls": "require"}
    periods = short_periods(1.0) | {"agent_args": ("--keep-stopped-hours", "0")}  # else it takes a minute
    made = LocalCluster.create(folder, **options, **periods)
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(SIZE_VARIABLE, str(LOG_KIB))
            start(made)
        yield made
    finally:
        made.stop()


@pytest.fixture
def journal(cluster):
    with sync.connect(cluster.endpoints, **cluster.terms) as connected:
        yield connected


def kinds(sizes):
    paths = (key.decode().split("/") for key in sizes if not key.startswith((b"identity/", b"synod/")))
    return Counter(path[2] if path[0] == "cluster" and len(path) > 2 else path[0] for path in paths)


def test_records_and_logs_stay_bounded_under_churn(cluster, journal):
    allowed = kinds(record_sizes(journal)) | Counter(AT_REST)
    churn = Churn(cluster, message_bytes=10_000)
    for _ in range(4):
        for _, step in churn.steps:
            step()

    def is_at_rest():
        churn.receive_events()
        return not kinds(record_sizes(journal)) - allowed

    until(is_at_rest, "only the records of a cluster at rest are left")
    assert sum(record_sizes(journal).values()) < RECORD_BYTES_MAX
    logs = {path.name: path.stat().st_size for path in cluster.log("api").parent.iterdir()}
    assert "agent-1.log.1" in logs, "it has logged enough to rotate"
    assert max(logs.values()) <= LOG_KIB * 1024


def test_every_process_is_measured(cluster, journal):
    measured = {(quantity, process) for quantity, process, value in sample(cluster, journal) if value > 0}
    assert measured >= {(what, name) for what in (DISK, MEMORY, OPEN_FILES) for name in cluster.running()}


def test_a_reply_is_freed_without_the_cycle_collector(journal):
    """Processes collect cycles rarely, so a cycle would keep thousands of message bodies in memory."""
    gc.collect()
    gc.disable()
    try:
        for _ in range(50):
            journal.get(b"anything")
        assert sum(type(thing) is Reply for thing in gc.get_objects()) < 10
    finally:
        gc.enable()
