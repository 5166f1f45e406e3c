"""A newcomer's way from an empty cluster to a URL: Chromium, Docker and HAProxy."""

import re

import pytest
from playwright.sync_api import expect

from scripts.console.stage import DEADLINE_S, staged
from synod.local.balancers import balancer_plan
from synod.local.state import free_ports
from tests.dockerd import IMAGE
from tests.support.api.browser import Person, check_fit_and_axe
from tests.support.api.browser import browser as browser

pytestmark = pytest.mark.system


SERVER = "echo $WORD > /tmp/index.html; trap exit TERM; httpd -f -p 80 -h /tmp & wait"
COMPOSE = """
name: shop
services:
  seed: {{image: "{image}", command: [sh, -c, exit]}}
  site:
    image: "{image}"
    command: [sh, -c, "{server}"]
    environment: {{WORD: "welcome$UNSET"}}
    ports: ["{port}:80"]
    depends_on: {{seed: {{condition: service_completed_successfully}}}}
"""


@pytest.fixture(scope="module")
def stage(docker, tmp_path_factory):
    try:
        with staged(tmp_path_factory.mktemp("starting"), nodes=1) as stage:
            stage.cluster.start_agent(1, 2048, 2048, docker_socket=str(docker.socket))
            stage.cluster.set_extra(*balancer_plan(stage.cluster.folder))
            stage.cluster.start_extras()
            stage.cluster.wait_agents(DEADLINE_S)
            yield stage
    finally:
        docker.remove_containers()


@pytest.fixture
def me(browser, stage):
    person = Person(browser, stage)
    yield person
    person.page.close()
    assert person.faults == []


def opens(me, link):
    """Return the text of the page that a link opens."""
    with me.page.context.expect_page() as opened:
        link.click()
    with opened.value as page:
        return page.locator("body").inner_text().strip()


def an_image_becomes_a_service_with_a_url(me, stage):
    [port] = free_ports(1)
    me.open("cluster")
    me.sees(re.compile("Nothing is running yet.*node 1"))
    assert not re.search("kill leader|lost to", me.page.locator("main").inner_text())
    check_fit_and_axe(me, 1280)
    me.the("button", "Start a service").click()
    dialog = me.page.get_by_role("dialog")
    for label, value, refusal in (
        ("Name", "web", ""),
        ("Image", IMAGE, ""),
        ("Environment", "WORD", ""),
        ("Command", f"sh -c '{SERVER}", ""),
        ("Public port", str(port), "needs the port that the container listens on"),
        ("Container port", "80", "a quote that is not closed"),
        ("Command", "true && httpd", "&& would be plain text. Quote it, or write: sh -c 'true && httpd'"),
        ("Command", "echo $WORD", "so $ would be plain text"),
        ("Command", f'sh -c "{SERVER}"', "Line 1 of the environment: expected NAME=value"),
        ("Environment", "WORD=a=b c\n#OFF=1\nGONE=1\n", ""),
    ):
        dialog.get_by_label(label).fill(value)
        if refusal:
            me.the("button", "Start").click()
            expect(dialog.get_by_role("alert")).to_contain_text(refusal)
    expect(dialog).to_contain_text(
        f"--image {IMAGE} --port 80 --expose {port} --count 1 --env 'WORD=a=b c' --env GONE=1"
        f" -- sh -c '{SERVER}'"
    )
    check_fit_and_axe(me, 1280)
    me.the("button", "Start").click()
    expect(me.the("region", "Address")).to_contain_text("1 healthy")
    check_fit_and_axe(me, 1280)
    assert opens(me, me.the("link", f"http://127.0.0.1:{port}/")) == "a=b c"

    me.the("button", "Update").click()
    dialog.get_by_role("button", name="Update").click()
    expect(dialog.get_by_role("alert")).to_contain_text("Nothing would change")
    me.page.keyboard.press("Escape")
    line = "synod service update web --env-rm GONE --env WORD=new"
    me.does("Update", line, Environment="WORD=new", remove="GONE")
    me.the("link", "from web:1").click()
    changes = me.the("table", "changes").locator("tbody tr")
    expect(changes).to_have_text(["environment.WORDa=b cnew", "environment.GONE1"])

    assert f"\n{port} " in stage.synod("lb", "list")
    me.open("services/web")
    me.does("Delete", "synod service rm web --force")
    assert f"\n{port} " not in stage.synod("lb", "list")


def a_containers_log_is_followed_paged_searched_and_downloaded(me):
    """Its places, unlike those of a process, are too large for JavaScript's numbers."""
    me.open("tasks")
    script = "seq 1200; trap 'echo last; exit' TERM; sleep 900 & wait"
    me.does("Run", "synod run", Image=IMAGE, Command=f'sh -c "{script}"')
    lines = me.the("log", "Log lines").locator("div")
    expect(lines.last).to_contain_text(" 1200")
    me.does("Stop", "synod stop")
    expect(lines.last).to_contain_text("last")
    me.the("button", "Older lines").click()
    expect(lines).to_have_count(1000)
    written = [*map(str, range(1, 1201)), "last"]
    assert [line.split()[-1] for line in lines.all_inner_texts()] == written[-1000:]
    me.the("searchbox", "Search the log").fill("111")
    expect(lines).to_have_count(sum("111" in line for line in written))
    with me.page.expect_download() as download:
        me.the("button", "Download").click()
    assert download.value.path().read_text().split() == written


def an_image_is_run_once(me):
    me.open("tasks")
    me.does("Run", f"synod run --image {IMAGE}", Image=IMAGE, Command=r"""printf %s-%s "a \"b" c\ d""")
    expect(me.the("log", "Log lines")).to_contain_text('a "b-c d')


def a_pasted_compose_file_is_previewed_applied_opened_and_taken_down(me, stage):
    [port] = free_ports(1)
    text = COMPOSE.format(image=IMAGE, server=SERVER.replace("$", "$$"), port=port)
    me.open("services")
    me.the("button", "Apply a Compose file").click()
    file = me.the("textbox", "Compose file")
    file.fill(text.replace("ports:", "<b>ports</b>:"))
    me.the("button", "Preview").click()
    expect(me.page.get_by_role("alert")).to_contain_text("<b>ports</b>")
    for pasted in (text.replace("shop", "other"), text):  # what was edited is previewed again
        file.fill(pasted)
        me.the("button", "Preview").click()
        expect(me.the("button", "Apply")).to_be_visible()
    expect(me.the("region", "Preview")).to_contain_text(re.compile("UNSET.*shop-site"))
    expect(me.the("region", "Preview").get_by_role("listitem").first).to_be_in_viewport()
    assert "shop" not in str(stage.ecs.list_services()["serviceArns"])
    check_fit_and_axe(me, 1280)
    me.the("button", "Apply").click()
    expect(me.the("table", "services").locator(".badge.good")).to_have_text(["finished", "steady"])
    link = me.the("link", f"http://127.0.0.1:{port}/")
    expect(link).to_be_visible()
    check_fit_and_axe(me, 1280)
    assert opens(me, link) == "welcome"
    me.the("link", "Services").click()
    me.the("link", "shop").first.click()
    me.does("Take down", "synod project down shop")
    expect(me.the("heading", "Services")).to_be_visible()
    expect(me.page.get_by_role("main")).not_to_contain_text("shop-")  # the table goes with its last service


@pytest.mark.timeout(900)
def test_from_an_empty_cluster_to_services_tasks_and_a_project(me, stage):
    an_image_becomes_a_service_with_a_url(me, stage)
    a_containers_log_is_followed_paged_searched_and_downloaded(me)
    an_image_is_run_once(me)
    a_pasted_compose_file_is_previewed_applied_opened_and_taken_down(me, stage)
