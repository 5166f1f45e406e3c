"""What a person does and sees: Chromium, on one real cluster that requires TLS and keys."""

import random
import re
import time
from configparser import ConfigParser
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest
from playwright.sync_api import Error, expect

from cluster import keys, offers
from cluster.records import QueuedRun, Schedule, Task
from cluster.records.tasks import FrameworkTask
from journal.offers import Offer, Put
from journal.sync import connect
from scripts.console.stage import DEADLINE_S, staged
from tests.api.world import register
from tests.harness.sets import in_ci
from tests.support.api.browser import Person, check_fit_and_axe
from tests.support.api.browser import browser as browser
from tests.support.waiting import until

pytestmark = pytest.mark.system


MARKUP = "<img src=x><b>bold</b>"


@pytest.fixture(scope="module")
def stage(tmp_path_factory):
    with staged(tmp_path_factory.mktemp("console"), tls="require", nodes=1) as stage:
        stage.cluster.start_agent(1, 2048, 2048, {"ecs.availability-zone": "north"})
        stage.synod("user", "create", "boss", "--admin")
        stage.cluster.wait_agents(DEADLINE_S)
        stage.define("web", f"echo '{MARKUP}'; exec sleep 900")
        stage.serve("web", 1)
        yield stage


@pytest.fixture(scope="module")
def boss(browser, stage):
    """Signed in by `synod console`, whose browser here only says what it was to open."""
    person = Person(browser, stage)
    opened = stage.synod("console", "--profile", "boss", BROWSER="echo").split()[-1]
    assert Path(opened.removeprefix("file://")).stat().st_mode & 0o077 == 0
    person.page.goto(opened)
    expect(person.page.get_by_role("banner")).to_contain_text("boss")
    assert person.page.url == f"{stage.url}#/cluster"
    return person


@pytest.fixture
def me(boss):
    yield boss
    boss.page.emulate_media(color_scheme="light")
    boss.page.set_viewport_size({"width": 1280, "height": 720})
    faults, boss.faults = boss.faults, []
    assert faults == []


@pytest.fixture
def guest(browser, stage):
    person = Person(browser, stage)
    yield person
    person.page.close()
    assert person.faults == []


def new_user(stage, name, *policy):
    stage.synod("user", "create", name, *policy)
    profiles = ConfigParser()
    profiles.read(stage.cluster.folder / ".aws/credentials")
    return profiles[name]["aws_access_key_id"], profiles[name]["aws_secret_access_key"]


def test_tasks_appear_as_tiles_to_scale_and_can_be_run_and_stopped(me, stage):
    stage.define("twice", cpu=256)
    me.open("tasks")
    line = "aws ecs run-task --cluster default --task-definition twice --count 1"
    me.does("Run", line, "Run a definition", definition="twice")
    me.open("cluster")
    big, small = (
        me.the("region", "north").get_by_title(re.compile(f"^{n} .*running")) for n in ("twice", "web")
    )
    assert big.bounding_box()["width"] == pytest.approx(2 * small.bounding_box()["width"], rel=0.05)
    big.click()
    me.does("Stop", "synod stop ")
    expect(me.the("region", "Why it is not running")).to_contain_text("Stopped in the console")


def test_typing_replaces_a_suggestion_that_came_late(me):
    def is_listing(request):
        return request.headers.get("x-amz-target", "").endswith("ListTaskDefinitionFamilies")

    held = []
    me.open("tasks")
    me.page.route("**/", lambda route: held.append(route) if is_listing(route.request) else route.fallback())
    me.the("button", "Run a definition").click()
    field = me.page.get_by_role("dialog").get_by_label("definition")
    expect(field).to_be_focused()
    until(lambda: field.input_value() == "" and held)
    held[0].fallback()
    expect(field).not_to_have_value("")
    me.page.unroute("**/")
    me.page.keyboard.type("other")
    typed = field.input_value()
    me.the("button", "Cancel").click()
    assert typed == "other"


def test_a_service_is_scaled_rolled_back_and_redeployed(me, stage):
    def settles_at(definition, *earlier):
        expect(me.the("table", "deployments").locator("tbody tr")).to_have_text(
            [re.compile(f"^{definition}completed"), *(re.compile(f"^{it}replaced") for it in earlier)]
        )

    def deployment():
        return stage.ecs.describe_services(services=["shop"])["services"][0]["deployments"][0]["id"]

    stage.define("shop")
    stage.serve("shop", 0)
    me.open("services/shop")
    settles_at("shop:1")
    variables = {"NOTE": MARKUP, "DB_PASSWORD": "hunter2"}
    stage.define("shop", environment=[{"name": name, "value": value} for name, value in variables.items()])
    stage.ecs.update_service(service="shop", taskDefinition="shop:2")
    settles_at("shop:2", "shop:1")
    me.the("link", "from shop:1").click()
    expect(me.the("table", "changes").locator("ins")).to_have_text([MARKUP, "(hidden)"])
    expect(me.the("table", "Container main")).to_contain_text("exec sleep 900")
    check_fit_and_axe(me, 1280)
    me.the("link", "Definitions").click()
    me.the("table", "definitions").get_by_role("link", name="shop", exact=True).click()
    me.does("Roll back", "synod service rollback shop --to shop:1")
    settles_at("shop:1", "shop:2", "shop:1")
    before = deployment()
    me.does("Redeploy", "synod service restart shop")
    assert deployment() != before
    me.does("Scale", "synod service scale shop 1", Tasks="1")
    me.sees("1 of 1 desired")
    me.open("journal?q=shop")
    me.sees("boss: service shop")
    me.open("services/shop")
    me.does("Delete", "synod service rm shop --force")
    expect(me.the("table", "services")).not_to_contain_text("shop")


def test_what_waits_says_why_and_what_would_help(me, stage):
    stage.define("huge", memory=9000)
    me.open("cluster")
    stage.serve("huge", 1)
    expect(me.the("region", "Waiting work")).to_contain_text(re.compile(r"Suggestion: \d+ more MiB"))
    me.the("region", "Waiting work").get_by_role("link", name="huge").click()
    expect(me.the("region", "Suggestions")).to_contain_text("one more instance with 128 CPU units, 9000 MiB")
    me.open("tasks")
    me.the("button", "Run a definition").click()
    me.the("combobox", "Task definition").fill("huge")
    me.page.keyboard.press("Enter")
    expect(me.page.get_by_role("alert")).to_contain_text("0 tasks started")
    me.page.keyboard.press("Escape")
    expect(me.the("button", "Run a definition")).to_be_focused()


def test_a_service_whose_tasks_fail_leads_to_their_logs(me, stage):
    stage.define("broken", "echo no config; exit 3")
    stage.serve("broken", 1)
    me.open("services/broken")
    expect(me.the("region", "Why tasks are missing")).to_contain_text("exit code 3")
    expect(me.the("region", "Why tasks are missing")).to_contain_text("The next attempt is in")
    expect(me.the("region", "Last log lines")).to_contain_text("no config")
    expect(me.the("region", "Suggestions")).not_to_contain_text("rollback")
    me.the("link", "See its logs").click()
    expect(me.the("region", "Why it is not running")).to_contain_text("exit code 3")
    expect(me.the("log", "Log lines")).to_contain_text("no config")
    stage.ecs.delete_service(service="broken", force=True)


def test_a_machine_is_drained(me, stage):
    stage.ecs.create_cluster(clusterName="spare")
    machine = register(stage.ecs, "spare").rpartition("/")[2]
    me.open(f"machines/{machine}?cluster=spare")
    me.does("Drain", f"synod instance drain {machine[:8]} --cluster-name spare")
    me.sees("draining")
    me.does("Activate", "synod instance activate")
    me.sees("active")


def test_what_callers_write_about_a_task_stays_text(me, stage):
    stage.ecs.create_cluster(clusterName="odd")
    register(stage.ecs, "odd")
    task = stage.ecs.run_task(cluster="odd", taskDefinition="web", group=MARKUP)["tasks"][0]["taskArn"]
    stage.ecs.stop_task(cluster="odd", task=task, reason=f"why{MARKUP}")
    stage.ecs.submit_task_state_change(cluster="odd", task=task, status="STOPPED")
    me.open(f"tasks/{task.rpartition('/')[2]}?cluster=odd")
    me.sees(f"why{MARKUP}")
    expect(me.page.locator("img[src=x]")).to_have_count(0)


def test_logs_follow_and_stay_text_and_usage_is_plotted(me, stage, tmp_path):
    (tmp_path / "said").write_text(f"{MARKUP}\n")
    stage.define("talker", f"exec tail -f {tmp_path / 'said'}")
    stage.serve("talker", 1)
    me.opens_a_task("talker")
    lines = me.the("log", "Log lines").locator("div")
    expect(lines).to_contain_text([MARKUP])
    with (tmp_path / "said").open("a") as file:
        file.write("later\n")
    expect(lines).to_have_text([re.compile(MARKUP), re.compile("later")])
    assert me.page.locator("main img").count() == 0
    expect(me.the("figure", "Memory")).to_contain_text(re.compile(r"\d MiB of 64 MiB"))
    with me.page.expect_response(re.compile(r"/usage\?.*span=86400")) as answered:
        me.page.get_by_label("Usage time range").select_option("1 day")
    assert answered.value.ok
    stage.synod("service", "autoscale", "talker", "--max", "1", "--cpu", "60")
    me.open("services/talker")
    expect(me.the("region", "Scaling")).to_contain_text(re.compile(r"between 1 and 1 task.*60"))
    expect(me.the("figure", "Memory per task")).to_contain_text("of 64 MiB")
    with pytest.raises(Error, match="TrustedHTML"):
        me.page.evaluate("document.body.innerHTML = '<b>markup</b>'")


def test_a_long_log_is_paged_searched_and_downloaded_without_its_escapes(me, stage, tmp_path):
    said, expected = tmp_path / "said", [*(f"line {n}." for n in range(1, 3001)), "red link", "50%"]
    last = "\x1b[?25l\x1b(B\x1b[31mred\x1b[0m \x1b]8;;http://x\x1b\\link\x1b]8;;\a\n10%\r50%\n"
    said.write_text("line 1.\n")
    stage.define("chatty", f"exec tail -f {said}", cpu=16)
    stage.serve("chatty", 1)
    me.opens_a_task("chatty")
    log = me.the("log", "Log lines")
    lines = log.locator("div")
    expect(lines).to_have_count(1)
    with said.open("a") as file:  # more than one answer holds
        file.write("\n".join([*expected[1:-2], last]))
    expect(lines.last).to_have_text(re.compile(r"^[\d:]+ 50%$"))
    expect(lines.nth(-2)).to_have_text(re.compile(r"^[\d:]+ red link$"))
    expect(log.get_by_text("red", exact=True)).to_have_css("color", "rgb(179, 38, 30)")
    expect(log).to_contain_text("The last 500 lines.")
    me.the("button", "Older lines").click()
    expect(lines).to_have_count(1000)
    expect(lines.first).to_contain_text("line 2003.")
    expect(log.get_by_text("line 2503.")).to_be_in_viewport()
    check_fit_and_axe(me, 1280)
    me.page.get_by_label("Search the log").fill("LINE 100.")
    expect(lines).to_have_text([re.compile(r"line 100\.")])
    held = []
    me.page.route("**/logs?*bulk=1*", lambda route: held.append(route))
    me.page.get_by_label("Search the log").fill("line 200.")
    expect(log).to_have_text("Searching…")  # and not the lines of the last search
    me.page.unroute("**/logs?*bulk=1*")
    me.page.get_by_label("Search the log").fill("line 300.")
    expect(lines).to_have_text([re.compile(r"line 300\.")])
    height = log.bounding_box()["height"]
    me.the("button", "Full height").click()
    expect(log).not_to_have_css("height", f"{height:g}px")
    with me.page.expect_download() as saved:
        me.the("button", "Download").click()
    assert saved.value.path().read_text().splitlines() == expected
    stage.ecs.delete_service(service="chatty", force=True)


def test_no_escape_sequence_survives_in_a_log_line(me):
    def runs(lines):
        script = "async (lines) => lines.map((await import('./escapes.js')).runsOf)"
        return me.page.evaluate(script, lines)

    me.open("cluster")
    assert runs(["long\r\x1b[Kab\bc", "\x1b[1;38;5;196;48;2;0;0;255ma\x1b[22;39;102mb", "abc\rX"]) == [
        [["ac", "default", "default", ""]],
        [["a", "ff0000", "0000ff", "bold"], ["b", "default", "green", ""]],
        [["Xbc", "default", "default", ""]],
    ]
    rng, pieces = random.Random(0), ["\x1b[", "\x1b]", "38;", "48;5;", "999", *"\x1b\r\b\x07\x9b;:?2mKG界"]
    for line in runs(["".join(rng.choices(pieces, k=12)) for _ in range(1000)]):
        for text, *colours, _ in line:
            assert text.isprintable() and all(re.fullmatch("[a-z]+|[0-9a-f]{6}", it) for it in colours)


def test_a_shell_in_the_terminal_ends_with_its_page(me, stage):
    me.opens_a_task()
    me.the("button", "Exec").click()
    expect(me.page.get_by_label("Terminal input")).to_be_focused()
    me.page.keyboard.type("echo ä$((6*7)) $$x")
    me.page.keyboard.press("Backspace")
    me.page.keyboard.type("!\n")
    screen, said = me.the("log", "Terminal output"), re.compile(r"ä42 (\d+)!")
    expect(screen).to_contain_text(said)
    shell = Path("/proc", said.search(screen.inner_text())[1])
    assert shell.exists()
    me.the("button", "Previous commit").click()
    me.sees("It is still open")
    me.the("slider", "Time").press("Home")
    me.sees("There is no task")
    me.the("button", "Live").click()
    screen.click()
    me.page.keyboard.type("cat -v\n")
    me.page.keyboard.press("Alt+b")
    expect(screen).to_contain_text(re.compile(r"ä42.*\^\[b"))
    audited = (stage.cluster.identity("api") / "audit/audit.log").read_text().splitlines()
    assert any("exec.begun" in line and "boss" in line for line in audited)
    me.open("cluster")
    until(lambda: not shell.exists())


def test_time_travel_by_address_by_slider_and_by_replay(me, stage):
    stage.define("brief")
    stage.serve("brief", 0)
    me.open("services/brief")
    expect(me.the("button", "Scale")).to_be_visible()
    address = me.page.get_by_role("link", name="revision").get_attribute("href")
    stage.ecs.delete_service(service="brief")
    me.sees("There is no service brief")
    me.page.goto(stage.url + address)
    me.page.reload()  # as a colleague would come
    expect(me.the("table", "deployments")).to_contain_text("brief:1")
    me.sees("as it was at")
    assert me.the("button", "Scale").count() == 0
    me.the("link", "Cluster").click()
    me.the("slider", "Time").press("Home")
    me.sees("No machine has joined")
    me.page.get_by_title("Go to a time").click()
    me.page.get_by_label("Go to a time").fill("2020-01-01T03:12:01")  # before all history
    me.page.keyboard.press("Enter")
    expect(me.page.get_by_title("Go to a time")).not_to_contain_text("2020")
    me.page.get_by_label("Speed").select_option("60×")  # noqa: RUF001
    me.the("button", "Play").click()
    expect(me.the("button", "Live")).to_have_attribute("aria-pressed", "true")
    expect(me.the("region", "north")).to_be_visible()
    me.open("cluster?at=99999999")
    me.sees("is in the future")


def test_schedules_jobs_and_balancers(me, stage):
    stage.define("backup", memory=9000)
    run, since = QueuedRun(task_definition="backup", count=1), time.time() - 3700
    due = Schedule(expression="rate(1 hour)", run=run, created_at=since, changed_at=since)
    with connect(stage.cluster.endpoints, **stage.cluster.terms) as journal:
        journal.offer(offers.put_schedule("default", "backup", due, 0))
    me.open("schedules")
    me.the("link", "backup").first.click()
    expect(me.the("table", "runs")).to_contain_text("started")
    me.does("Pause", "synod cron pause backup")
    me.sees("paused")
    expect(me.the("button", "Resume")).to_be_visible()
    me.open("jobs")
    me.the("table", "queue").get_by_role("link", name="backup").click()
    expect(me.the("region", "Suggestions")).to_contain_text("9000 MiB")
    run_id = me.page.url.rpartition("/")[2]
    me.open("cluster")
    me.the("combobox", "Find").fill(run_id)
    me.page.get_by_role("option").filter(has_text="job").click()
    me.does("Unqueue", f"synod unqueue {run_id}")
    until(lambda: "backup" not in stage.synod("queue"))
    me.open("schedules/backup")
    me.does("Delete", "synod cron rm backup")
    me.sees("0 schedules")
    stage.define("front", portMappings=[{"containerPort": 8000}])
    stage.serve("front", 1)
    stage.synod("expose", "front", "--port", "8080", "--path", "/shop/*")
    me.open("services/front")
    expect(me.the("region", "Address").get_by_role("link").first).to_have_text(re.compile(":8080/shop/$"))
    me.sees("not serving no balancer process is running")
    me.open("balancers")
    me.the("table", "balancers").get_by_role("link").click()
    expect(me.the("table", "rules")).to_contain_text("path-pattern /shop/*")
    expect(me.the("table", "targets")).to_contain_text("initial")


JOB = """
name: nightly
team: data
tasks:
  fetch: {command: "[ $SYNOD_ATTEMPT = 2 ]", attempts: 2, retry_delay: 1ms}
  crunch: {command: exec sleep 900, count: 3, after: [fetch], cpu: 16, memory: 16}
  cleanup: {command: "true", after: [crunch, fetch], when: always}
"""


def test_a_job_is_drawn_as_a_graph_and_a_timeline_beside_its_teams_share(me, stage, tmp_path):
    (tmp_path / "job.yaml").write_text(JOB)
    stage.synod("quota", "set", "data", "--max", "tasks=2")
    stage.synod("job", "run", str(tmp_path / "job.yaml"))
    me.open("jobs")
    expect(me.the("table", "queue")).to_contain_text("team data is at its maximum of tasks=2")
    me.the("table", "jobs").get_by_role("link", name="nightly").click()
    graph = me.the("group", "graph of steps")
    expect(graph.get_by_role("listitem")).to_contain_text(
        ["fetchsucceeded", "crunchrunning", "cleanup always"]
    )
    expect(graph.get_by_role("img", name="2 running, 1 waiting")).to_be_visible()
    lefts = [each.bounding_box()["x"] for each in graph.get_by_role("listitem").all()]
    assert lefts[0] < lefts[1] < lefts[2] and graph.locator("path").count() == 3
    expect(me.the("table", "steps")).to_contain_text("after crunch")
    fetch = me.the("list", "attempts").get_by_role("listitem").filter(has_text="fetch[0]")
    for said in ("attempt 1, failed", "attempt 2, succeeded"):
        expect(fetch.get_by_role("img", name=said)).to_be_visible()
    for width in (360, 1280):
        me.page.set_viewport_size({"width": width, "height": 720})
        check_fit_and_axe(me, width)
    me.open("teams")
    expect(me.the("table", "shares").get_by_role("row", name="data")).to_contain_text("2 tasks")
    me.page.go_back()
    me.does("Cancel", "synod job cancel nightly")
    expect(me.the("button", "Retry")).to_be_visible()


def test_a_failed_job_shows_its_command_and_last_lines_as_text(me, stage, tmp_path):
    (tmp_path / "broken.yaml").write_text("""tasks: {a: {command: "echo '<b>'$((6 * 7)); exit 3"}}""")
    stage.synod("job", "run", str(tmp_path / "broken.yaml"))
    me.open("jobs")
    me.the("table", "jobs").get_by_role("link", name="broken").click()
    expect(me.page.locator("pre.said")).to_have_text(["$ echo '<b>'$((6 * 7)); exit 3", "<b>42"])
    check_fit_and_axe(me, 1280)
    me.open("")
    expect(me.the("region", "Failed jobs").get_by_role("link", name="broken")).to_be_visible()


def test_a_page_that_lost_a_file_loads_again(guest, stage):
    guest.page.route("**/dom.js", lambda route: route.abort(), times=1)
    guest.page.goto(stage.url)
    expect(guest.the("button", "Sign in")).to_be_visible()


def test_what_does_not_exist_is_named(me):
    me.open("cluster?cluster=typo")
    me.sees("There is no cluster typo")
    me.open("definitions/web:1")
    me.the("button", "Run").click()
    me.the("combobox", "Task definition").fill("nginx")
    me.page.keyboard.press("Enter")
    expect(me.page.get_by_role("dialog")).to_contain_text("There is no task definition nginx")
    me.page.keyboard.press("Escape")


def test_a_plot_of_next_to_nothing_is_flat(me):
    me.open("cluster")
    line = me.page.evaluate("""async () => {
        const [{plot}, {cpu}] = await Promise.all([import("./plots.js"), import("./format.js")]);
        return plot("CPU", [[0, 0.01], [1, 0.02]], cpu).children[2].children[1].props.d;
    }""")
    assert line == "M0.00,100.0 100.00,100.0 H100"


def test_a_plot_keeps_its_axis_and_its_gaps(me):
    me.open("cluster")
    script = """async () => {
        const {plot} = await import("./plots.js"), axis = {from: 0, to: 20, step: 5};
        return plot("CPU", [[5, 1], [15, 1]], String, {axis}).children[2].children[1].props.d;
    }"""
    assert me.page.evaluate(script) == "M25.00,0.0 H50 M75.00,0.0 H100"


def test_the_keyboard_finds_and_filters(me):
    me.open("services")
    me.page.get_by_label("Filter services").press_sequentially("WEB")
    expect(me.the("table", "services").get_by_role("link")).to_have_text(["web", "web:1"])
    me.page.keyboard.press("Tab")
    me.page.keyboard.type("/north\n")
    expect(me.the("region", "Attributes")).to_contain_text("north")


def test_lists_sort_by_a_column_and_the_start_of_an_id_will_do(me, stage):
    stage.ecs.create_cluster(clusterName="sizes")
    machine = register(stage.ecs, "sizes").rpartition("/")[2]
    for memory in (90, 100, 8):
        stage.define(f"m{memory}", memory=memory)
        task = stage.ecs.run_task(cluster="sizes", taskDefinition=f"m{memory}")["tasks"][0]["taskArn"][-32:]
    me.open("tasks?cluster=sizes")
    for column, order in (("Memory", (8, 90, 100)), ("Memory", (100, 90, 8)), ("Name", (8, 90, 100))):
        me.the("button", column).click()
        expect(me.the("table", "tasks").locator("tbody tr")).to_contain_text([f"m{n}:1" for n in order])
    with connect(stage.cluster.endpoints, **stage.cluster.terms) as journal:
        key, theirs = keys.task("sizes", machine, task), FrameworkTask(id="f", task_id=MARKUP)
        record = replace(Task.unpack(journal.get(key).value), framework=theirs)
        journal.offer(Offer((Put(key, record.pack()),)))
    expect(me.the("table", "tasks").get_by_title("Its Mesos task ID")).to_have_text(MARKUP)
    check_fit_and_axe(me, 1280)
    me.open(f"tasks/{task[:8]}?cluster=sizes")
    expect(me.the("region", "Details")).to_contain_text(task)


@pytest.mark.parametrize(("scheme", "width"), in_ci(1, [("dark", 360), ("light", 1280)]))
def test_pages_fit_the_screen_and_pass_axe(me, scheme, width):
    me.page.emulate_media(color_scheme=scheme)
    me.page.set_viewport_size({"width": width, "height": 720})
    for path, text in {"cluster": "leader", "services/web": MARKUP, "journal": "Client"}.items():
        me.open(path)
        me.sees(text)
        check_fit_and_axe(me, width)


def test_a_reader_signs_in_can_change_nothing_and_is_out_when_removed(guest, stage):
    key, secret = new_user(stage, "reader", "--read-only")
    guest.open("services/web")
    guest.signs_in(key, "wrong")
    guest.sees("not accepted")
    guest.signs_in(key, secret)
    expect(guest.the("table", "deployments")).to_contain_text("web:1")
    assert guest.the("button", "Scale").count() == 0
    guest.opens_a_task()
    assert guest.page.get_by_role("button", name=re.compile("Stop|Exec")).count() == 0
    assert secret not in guest.page.evaluate("JSON.stringify(localStorage)")
    stage.synod("user", "rm", "reader")
    guest.sees("no longer valid")


def test_a_team_sees_its_own_also_with_a_wrong_clock(guest, stage):
    stage.ecs.create_cluster(clusterName="blue")
    guest.page.clock.set_system_time("2020-01-01")
    guest.open("teams")
    guest.signs_in(*new_user(stage, "dev", "--team", "blue"))
    expect(guest.the("table", "users").locator("tbody tr")).to_have_text([re.compile("^dev.*blue")])
    expect(guest.the("combobox", "Cluster")).to_have_text("blue")
    assert guest.the("link", "Journal").count() == 0
    guest.the("link", "Tasks").click()
    expect(guest.the("button", "Run")).to_be_visible()
    guest.open("services?cluster=default")
    guest.sees("is not authorized")
    guest.the("button", "Sign out").click()
    guest.sees("Sign in to Synod")


def test_the_page_outlives_the_api_process(me, stage):
    me.open("services/web")
    me.the("button", "Scale").click()
    expect(me.the("spinbutton", "Tasks")).to_be_focused()
    me.page.keyboard.type("7")
    expect(me.the("spinbutton", "Tasks")).to_have_value("7")
    stage.cluster.kill("api")
    me.page.keyboard.press("Enter")
    expect(me.page.get_by_role("dialog")).to_contain_text("It may have made the change")
    me.open("services")
    me.sees("This is revision")
    stage.cluster.start_api()
    expect(me.the("button", "Live")).to_have_attribute("aria-pressed", "true")
    stage.define("after")
    stage.serve("after", 0)
    me.sees("after:1")


def test_the_next_leader_is_seen_to_take_over(browser, tmp_path):
    with staged(tmp_path, schedulers=0) as stage, closing((me := Person(browser, stage)).page):
        me.open("journal")
        leader = stage.cluster.leader()
        expect(me.the("region", f"Node {leader}")).to_contain_text(re.compile(r"leader.*Sync[\d.,]+ ms"))
        stage.cluster.kill_node(leader)
        expect(me.the("region", f"Node {leader}")).to_contain_text("is not responding")
        me.sees(f"took over from node {leader}")
    assert me.faults == []
