"""Nothing is green while it is broken: Chromium and the commands, on a real cluster of one node."""

import json
import os
import re
import signal
import sys

import httpx
import pytest
from playwright.sync_api import expect

from scripts.console.stage import DEADLINE_S, staged
from synod.local.balancers import balancer_plan
from synod.local.state import free_ports
from tests.support.api.browser import (
    Person,
    browser,  # noqa: F401
)
from tests.support.waiting import until

pytestmark = pytest.mark.system


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with staged(tmp_path_factory.mktemp("health"), nodes=1) as stage:
        stage.cluster.start_agent(1, 4096, 4096)
        stage.cluster.wait_agents(DEADLINE_S)
        yield stage


@pytest.fixture(scope="module")
def me(browser, stage):  # noqa: F811
    person = Person(browser, stage)
    yield person
    person.page.close()
    assert person.faults == []


def shows(me, stage, service, health, reason=""):
    """Wait until the list of services and `synod service list` both say so."""
    me.open("services")
    row = me.the("table", "services").get_by_role("row").filter(has=me.the("link", service))
    expect(row.locator(".badge")).to_have_text(health)
    expect(row).to_contain_text(reason)

    def is_listed():
        listed = json.loads(stage.synod("service", "list", "--json"))["services"]
        return any(
            (each["service"], each["health"]) == (service, health) and reason in each["health_reason"]
            for each in listed
        )

    until(is_listed)


def test_failing_health_checks_show_on_task_tile_and_service_and_in_the_past(me, stage, tmp_path):
    check = {"command": ["CMD-SHELL", f"test ! -e {tmp_path}/ill"], "interval": 5, "retries": 1, "timeout": 5}
    stage.define("checked", healthCheck=check)
    stage.serve("checked", 1)
    shows(me, stage, "checked", "steady")
    (tmp_path / "ill").touch()
    shows(me, stage, "checked", "unhealthy", "the health check of container main fails")
    past = me.page.get_by_role("link", name="revision").get_attribute("href")
    until(lambda: re.search("unhealthy +the health check of container main fails", stage.synod("ps")))
    me.open("tasks?q=unhealthy")
    expect(me.the("table", "tasks").locator(".badge.bad").first).to_have_text("unhealthy")
    me.open("cluster")
    expect(me.page.locator(".tile.unhealthy").first).to_have_attribute("title", re.compile("main fails"))

    stage.ecs.delete_service(service="checked", force=True)
    me.open("services/checked")
    me.sees("There is no service checked")
    me.page.goto(stage.url + past)
    row = me.the("table", "services").get_by_role("row").filter(has=me.the("link", "checked"))
    expect(row.locator(".badge")).to_have_text("unhealthy")


@pytest.mark.long
def test_a_crashing_release_over_a_healthy_one_is_failing_and_waits_for_no_place(me, stage):
    stage.define("shop")
    stage.serve("shop", 1)
    shows(me, stage, "shop", "steady")
    stage.define("shop", "exit 3")
    stage.ecs.update_service(service="shop", taskDefinition="shop:2")
    shows(me, stage, "shop", "failing", "exit code 3")
    me.open("cluster")
    expect(me.the("region", "Waiting work")).to_contain_text(re.compile("shop failing.*exit code 3"))
    expect(me.the("figure", "Waiting")).to_contain_text(re.compile(r"Waiting\s*0"))

    stage.define("shop", memory=9000)
    stage.ecs.update_service(service="shop", taskDefinition="shop:3")
    shows(me, stage, "shop", "waiting", "unable to place")
    stage.ecs.delete_service(service="shop", force=True)


def test_a_dead_balancer_agent_and_scheduler_are_named(me, stage):
    inside, outside = free_ports(2)
    server = f"exec {sys.executable} -m http.server {inside} --directory /usr/share/doc"
    stage.define("site", server, portMappings=[{"containerPort": inside, "hostPort": inside}])
    stage.serve("site", 1)
    name, options = balancer_plan(stage.cluster.folder)
    stage.cluster.set_extra(name, [*options, "--sample-every", "1"])
    stage.cluster.start_extras()
    stage.synod("expose", "site", "--port", str(outside))
    me.open("balancers")
    expect(me.the("table", "balancers").locator(".badge")).to_have_text(["serving", "1 healthy"])
    me.the("table", "balancers").get_by_role("link").click()
    assert httpx.get(f"http://127.0.0.1:{outside}/", trust_env=False).status_code == 200
    expect(me.the("figure", "Latency")).to_contain_text(re.compile(r"\d ms on average"))
    expect(me.the("figure", "Requests")).to_contain_text(re.compile(r"peak [1-9]"))
    expect(me.the("figure", "Errors")).to_contain_text("0 per minute")
    me.open("balancers")

    for name in ("balancer-1", "agent-1"):
        stage.cluster.kill(name)
    expect(me.the("table", "processes")).to_contain_text("dead its HAProxy may still be running")
    expect(me.the("table", "balancers").locator(".badge")).to_have_text(
        ["dead", "1 healthy when last checked"]
    )
    assert json.loads(stage.synod("lb", "list", "--json"))["routes"][0]["health"] == "dead"
    shows(me, stage, "site", "degraded", "agent away")
    me.open("services/site")
    expect(me.the("region", "Address")).to_contain_text("dead, its HAProxy may still be running")
    me.open("tasks?q=site")
    expect(me.the("table", "tasks")).to_contain_text("away agent away since")
    assert "agent away since" in stage.synod("ps")

    expect(me.page.locator(".notice")).to_have_count(0)
    stage.cluster.kill("scheduler-1")
    me.sees("No scheduler is running")
    assert "`" not in me.page.locator(".notice").inner_text()

    stage.ecs.delete_service(service="site", force=True)
    stage.cluster.start_schedulers()
    stage.cluster.start_agent(1, 4096, 4096)
    stage.cluster.wait_agents(DEADLINE_S)


@pytest.mark.long
def test_every_page_says_how_old_its_data_is_without_the_api_or_the_journal(me, stage):
    banner, age = me.page.locator(".banner"), r".* This is revision \d+, from \d+.* ago"
    me.open("services")
    expect(me.the("button", "Live")).to_have_attribute("aria-pressed", "true")
    api = stage.cluster.running()["api"]
    os.kill(api, signal.SIGSTOP)
    try:
        expect(banner).to_have_text(re.compile(f"The API process is not responding{age}"))
        expect(me.the("button", "Stale")).to_have_attribute("aria-pressed", "false")
    finally:
        os.kill(api, signal.SIGCONT)
    expect(banner).to_have_count(0)

    stage.cluster.kill_node(1)
    expect(banner).to_have_text(re.compile(f"The journal has no leader{age}"))
    me.open("machines")
    me.page.reload()
    expect(banner).to_have_text(re.compile(f"The journal has no leader{age}"))
    stage.cluster.start_node(1)
    expect(me.the("button", "Live")).to_have_attribute("aria-pressed", "true")
