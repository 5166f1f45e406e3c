"""Agents, schedulers and the API as their operators see them: logs, probes, metrics, and the dashboard."""

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from prometheus_client import Metric

from synod.local import LocalCluster
from synod.local.api import wait_api
from tests.support.metrics import ROOT, documented, families, fetch, full_name, value
from tests.support.urls import read_url
from tests.support.waiting import until
from tests.synod.cli.conftest import ALONE, READY_S, Synod

pytestmark = pytest.mark.slow


DASHBOARD = json.loads((ROOT / "docs/grafana/synod.json").read_text())
PROGRAMS = ("agent-1", "scheduler-1", "api")
LABELS = {"instance", "peer", "reason", "error", "limit", "consistency", "alarm"} | {
    "state", "scheduler", "operation", "result", "loop", "controller", "key", "service", "team", "group"
}  # fmt: skip


@pytest.fixture(scope="module")
def whole(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """One of each process."""
    from synod.local.state import free_ports

    cluster = LocalCluster.create(
        tmp_path_factory.mktemp("watched"),
        nodes=1,
        agents=1,
        schedulers=1,
        api_port=free_ports(1)[0],
        node_args=ALONE,
    )
    try:
        cluster.start()
        cluster.start_api()
        cluster.wait_ready(READY_S)
        cluster.wait_agents(READY_S)
        wait_api(cluster, READY_S)
        yield cluster
    finally:
        cluster.stop()


def until_ready(cluster: LocalCluster, code: int) -> dict[str, str]:
    """Wait until /readyz of every program answers with ``code``; return what each says."""
    said: dict[str, str] = {}

    def all_answer() -> bool:
        for name, http in cluster.programs().items():
            got, said[name] = fetch(http, "/readyz")
            if got != code:
                return False
        return True

    until(all_answer, f"every /readyz answers {code}", ignoring=(OSError,))
    return said


def test_each_program_says_once_that_the_journal_is_away_and_once_that_it_is_back(
    whole: LocalCluster, synod: Synod
) -> None:
    assert tuple(whole.programs()) == PROGRAMS
    assert set(until_ready(whole, 200).values()) == {"ok\n"}
    pids = whole.running()
    whole.kill_node(1)
    for said in until_ready(whole, 503).values():
        assert re.match(r"the journal has been unreachable for \d+ s: no node answered", said)
    for http in whole.programs().values():
        assert fetch(http, "/livez") == (200, "ok\n"), "nobody gets the journal back by being killed"
        assert value(families(fetch(http, "/metrics")[1]), "synod_journal_reachable") == 0
    shown = synod("status", "--dir", str(whole.folder), "--json").json["programs"]
    assert [(one["program"], one["pid"]) for one in shown] == [(name, pids[name]) for name in PROGRAMS]
    assert all("the journal has been unreachable" in one["health"] for one in shown)

    whole.start_node(1)
    until_ready(whole, 200)
    for name in PROGRAMS:
        log = whole.log(name).read_text()
        assert (log.count("event='journal.away'"), log.count("event='journal.back'")) == (1, 1), log


@pytest.fixture(scope="module")
def served(whole: LocalCluster) -> dict[str, dict[str, Metric]]:
    """What each program serves, by its kind."""
    until_ready(whole, 200)
    listing = {"X-Amz-Target": "AmazonEC2ContainerServiceV20141113.ListClusters"}
    reply = read_url(f"http://{whole.api_endpoint}/", b"{}", listing, timeout_s=READY_S)
    assert json.loads(reply)["clusterArns"]
    return {
        name.partition("-")[0]: families(fetch(http, "/metrics")[1])
        for name, http in whole.programs().items()
    }


def test_the_table_in_the_documents_is_what_programs_serve(served: dict[str, dict[str, Metric]]) -> None:
    tables = {
        "agent": ("an agent",),
        "scheduler": ("a scheduler", "a scheduler or the API"),
        "api": ("the API", "a scheduler or the API"),
    }
    for program, found in served.items():
        table = documented("every other process", *tables[program])
        own = {name: family for name, family in found.items() if name.startswith("synod_")}
        assert {full_name(family): family.type for family in own.values()} == {
            name: kind for name, (kind, _labels) in table.items()
        }
        for family in own.values():
            labels = {label for sample in family.samples for label in sample.labels} - {"le"}
            assert labels in (table[full_name(family)][1], set()), family.name
    assert value(served["scheduler"], "synod_instances", state="active") == 1
    assert value(served["agent"], "synod_agent_connected") == 1
    asked = {"service": "ecs", "operation": "ListClusters", "result": "OK"}
    assert value(served["api"], "synod_api_request_seconds_count", **asked) == 1


# -- the dashboard ------------------------------------------------------------------------


def queries() -> Iterator[tuple[str, str]]:
    for panel in DASHBOARD["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"]
    for variable in DASHBOARD["templating"]["list"]:
        if variable["type"] == "query":
            yield variable["label"], variable["query"]["query"]


def test_every_query_of_the_dashboard_names_metrics_that_there_are(
    whole: LocalCluster, synod: Synod, served: dict[str, dict[str, Metric]]
) -> None:
    [node] = synod("status", "--dir", str(whole.folder), "--json").json["nodes"]
    nodes, programs = names(families(fetch(node["http"], "/metrics")[1])), set[str]()
    for found in served.values():
        programs |= names(found)
    programs |= set(documented("a balancer"))  # none runs here
    assert len(list(queries())) > 50
    for title, query in queries():
        samples = programs if "$programs" in query or "program_info" in query else nodes
        named = set(re.findall(r"\b(?:synod|process|python)_\w+", query))
        assert named and named <= samples, (title, named - samples)
        for opening, closing in ("()", "[]", "{}"):
            assert query.count(opening) == query.count(closing), title


def names(found: dict[str, Metric]) -> set[str]:
    """Return the names under which a query finds what is served."""
    histograms = [family.name for family in found.values() if family.type == "histogram"]
    parts = {f"{name}_{part}" for name in histograms for part in ("bucket", "sum", "count")}
    return {full_name(family) for family in found.values()} | parts


def test_the_dashboard_has_no_two_panels_of_one_id_or_place() -> None:
    panels: list[dict[str, Any]] = DASHBOARD["panels"]
    assert len({panel["id"] for panel in panels}) == len(panels)
    assert len({(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in panels}) == len(panels)
    for panel in panels:
        assert set(re.findall(r"\{\{(\w+)\}\}", json.dumps(panel))) <= LABELS, panel["title"]
