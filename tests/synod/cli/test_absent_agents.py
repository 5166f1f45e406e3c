"""`synod status` and the lists show agents and balancers that are not well."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import keys
from cluster.records import Alive, BalancerProcess, Cluster, ContainerInstance, InstanceStatus
from cluster.records.alarms import CompositeAlarm
from cluster.state import At, InstanceView
from cluster.status.health import Health, State
from cluster.status.problems import Source, current
from journal import sync
from journal.offers import Delete, Offer, Put
from journal.types import Revision
from synod.api.console import rows
from synod.cli import status_problems
from synod.local import LocalCluster
from synod.machine.leaving import Known
from tests.support.paced import until
from tests.synod.cli.conftest import ALONE, Synod


@pytest.mark.slow
def test_status_warns_while_no_agent_of_a_cluster_is_reachable(synod: Synod, tmp_path: Path) -> None:
    options = ("--lease-ttl", "2")
    cluster = LocalCluster.create(
        tmp_path / "c", nodes=1, agents=1, tls="require", node_args=ALONE, agent_args=options
    )
    here = ("--dir", str(cluster.folder), "--timeout", "60")

    def warned() -> list[str]:
        return [each["name"] for each in synod("status", "--json", *here).json["warnings"]]

    try:
        cluster.start()
        cluster.wait_ready(120)
        cluster.wait_agents(120)
        until(lambda: not {"no_agent", "agents_unknown"} & {*warned()})
        cluster.kill_agent(1)
        until(lambda: "no_agent" in warned())
        until(lambda: "warning: No agent of cluster default is reachable" in synod("status", *here).err)
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    cluster = LocalCluster.create(tmp_path_factory.mktemp("bare"), nodes=1, node_args=ALONE)
    try:
        cluster.start()
        cluster.wait_ready(120)
        yield cluster
    finally:
        cluster.stop()


@pytest.mark.parametrize("page_keys", [1, 2, 3, 7, 256])
def test_each_cluster_is_judged_without_reading_its_tasks(
    page_keys: int, cluster: LocalCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def instance(name: str, id_: str, status: InstanceStatus = InstanceStatus.ACTIVE) -> Put:
        return Put(keys.instance(name, id_), ContainerInstance(registered_resources=(), status=status).pack())

    names = ("up", "up-not", "up0", "drains", "retired", "empty", "broken")
    puts = [
        *(Put(keys.cluster(name), b"") for name in names),
        *(Put(keys.away(name, f"i{n}"), b"") for name in names for n in range(20)),
        *(Put(keys.cluster(name) + b"/task/i/%d" % n, b"") for name in names for n in range(20)),
        *(instance("up", id_) for id_ in "ab"),
        Put(keys.alive("up", "b"), b""),
        instance("up-not", "a"),
        *(instance("up0", id_, InstanceStatus.INACTIVE) for id_ in "abcd"),
        instance("up0", "e"),
        instance("drains", "a", InstanceStatus.DRAINING),
        instance("retired", "a", InstanceStatus.INACTIVE),
        Put(keys.instance("broken", "a"), b"\xff"),
    ]
    monkeypatch.setattr(status_problems, "PAGE_KEYS", page_keys)
    with sync.connect(cluster.endpoints) as journal:
        journal.offer(Offer(tuple(puts)), timeout_s=60)
    scan, pages = status_problems.scan_at(cluster.endpoints[0], cluster.cluster_id, 120, None), []

    def counted(start: bytes, end: bytes, with_values: bool):
        pages.append(start)
        return scan(start, end, with_values)

    alarms = status_problems.of_fleet(counted, raised=())
    assert [it.text.split()[4] for it in alarms if it.name == "no_agent"] == ["drains", "up-not", "up0"]
    assert [problem.subject for problem in alarms if problem.name == "agent_away"] == [
        f"machine/{instance}" for instance in ("drains/a", "up-not/a", "up/a", "up0/e")
    ]
    assert len(pages) <= 7 * len(names)
    assert not any(b"/task/" in start or b"/away/" in start for start in pages)


def test_no_raised_alarm_of_a_lost_machine_is_left_out(cluster: LocalCluster) -> None:
    record, ids = ContainerInstance(registered_resources=()).pack(), [f"i{n:02}" for n in range(15)]
    with sync.connect(cluster.endpoints) as journal:
        journal.offer(Offer(tuple(Put(keys.instance("many", id_), record) for id_ in ids)), timeout_s=60)
        raised = {"synod:machine/many/i13": "it is lost", "synod:machine/many/i14/disk": "it is full"}
        scan = status_problems.scan_at(cluster.endpoints[0], cluster.cluster_id, 120, None)
        problems = current({Source.FLEET: status_problems.of_fleet(scan, raised)}, raised)
        journal.offer(Offer(tuple(Delete(keys.instance("many", id_)) for id_ in ids)), timeout_s=60)
    assert raised.keys() <= {problem.alarm for problem in problems}
    assert any(problem.text.startswith("and 4 more") for problem in problems)


def test_no_command_says_ok_of_an_agent_that_is_not_ready(synod: Synod, cluster: LocalCluster) -> None:
    full = Alive(incarnation="x", trouble="the disk is full")
    apart = Alive(incarnation="x", warning="its tasks cannot reach m2")
    record = ContainerInstance(registered_resources=(), host="db3")
    puts = {
        keys.cluster("ill"): Cluster(cluster_name="ill").pack(),
        keys.alive("ill", "full"): full.pack(),
        keys.alive("ill", "apart"): apart.pack(),
        keys.alive("ill", "well"): Alive(incarnation="x").pack(),
        **{
            keys.instance("ill", id_): record.pack()
            for id_ in ("full", "apart", "well", *map(str, range(12)))
        },
        status_problems.BALANCERS + b"edge": BalancerProcess(
            troubles=("port 80 is taken",), listeners_revision=0
        ).pack(),
        status_problems.BALANCERS + b"old": BalancerProcess().pack(),
    }
    here = ("--dir", str(cluster.folder), "--timeout", "60")
    with sync.connect(cluster.endpoints) as journal:
        journal.offer(Offer(tuple(Put(*each) for each in puts.items())), timeout_s=60)
        try:
            status, listed = synod("status", *here), synod("instance", "list", "--cluster-name", "ill", *here)
        finally:
            journal.offer(Offer(tuple(map(Delete, puts))), timeout_s=60)
    assert "instance full on db3 is not ready: the disk is full" in status.err
    assert "balancer old is older than 1.1.0" in status.err and "edge is older" not in status.err
    assert (
        "instance 0 on db3 is lost: its agent is disconnected. Start it" in status.err
        and "and 2 more" in status.err
    )
    assert "balancer edge: port 80 is taken" in status.err and "instance well" not in status.err
    assert [line.split()[0] for line in listed.out.splitlines() if " ok " in line] == ["well"]
    assert "instance full is not ready: the disk is full" in listed.err
    assert "instance apart on db3 is degraded: its tasks cannot reach m2" in status.err
    assert "apart on db3 is not ready" not in status.err and "instance apart is degraded" in listed.err

    view = InstanceView(
        cluster="ill", id="full", registration=At(record, Revision(1)), alive=At(full, Revision(1))
    )
    machine = Known("db3", instance=view, is_edge=True, balancer=Health(State.DEGRADED, "port 80 is taken"))
    assert machine.health("not a member") == (
        "not ready: agent; degraded: balancer",
        ["agent: the disk is full", "balancer: port 80 is taken"],
    )
    assert rows._machine(view, {}).items() >= {"state": "not ready", "reason": "the disk is full"}.items()
    view = InstanceView(
        cluster="ill", id="apart", registration=view.registration, alive=At(apart, Revision(1))
    )
    assert Known("db3", instance=view).health("") == ("degraded: agent", [f"agent: {apart.warning}"])


def test_its_prefixes_are_those_of_the_keys() -> None:
    assert keys.alive("c", "i") == status_problems.CLUSTERS + b"c/" + status_problems.ALIVE + b"i"
    assert keys.instance("c", "i") == status_problems.CLUSTERS + b"c/" + status_problems.INSTANCE + b"i"
    assert keys.Kind.BALANCER_PROCESS.key("p") == status_problems.BALANCERS + b"p"
    assert keys.statuses_of("c", "i") == status_problems.CLUSTERS + b"c/" + status_problems.STATUS + b"i/"
    assert keys.Kind.LISTENER.key("l") == status_problems.LISTENERS + b"l"


def test_status_and_the_list_show_the_reason_of_a_raised_built_in_alarm(
    cluster: LocalCluster, synod: Synod
) -> None:
    here = ("--dir", str(cluster.folder), "--timeout", "60")
    rules = {"synod:raised": "TRUE", "synod:cleared": "FALSE", "users": "TRUE"}
    with sync.connect(cluster.endpoints) as journal:
        for name, rule in rules.items():
            alarm = CompositeAlarm(name=name, rule=rule, description=f"about {name}")
            journal.put(keys.Kind.COMPOSITE_ALARM.key(name), alarm.pack())
        warnings = [line for line in synod("status", *here).err.splitlines() if "about" in line]
        listed = synod("alarm", "list", *here).out
        for name in rules:
            journal.delete(keys.Kind.COMPOSITE_ALARM.key(name))
    assert warnings == ["warning: about synod:raised (synod:raised)"]
    assert "synod:raised" in listed and "FALSE" not in listed
