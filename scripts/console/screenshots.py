"""``make screenshots``: the pictures of the manual.

The cluster is the demo's in shape, three nodes and three agents in three zones, with simulated machines
beside them: those are registered through the API, and this script reports for their tasks.
"""

import argparse
import json
import tempfile
import time
from pathlib import Path

from playwright.sync_api import Browser, ViewportSize

from scripts.console.stage import DEADLINE_S, Stage, chromium, staged

ZONES = ("zone-a", "zone-b", "zone-c")
SIMULATED = 42
SERVICES = {
    "shop": (99, 256),
    "search": (45, 512),
    "api": (75, 256),
    "index": (60, 256),
    "mail": (48, 128),
    "auth": (72, 128),
}
"""Tasks, and the CPU units of each."""
WEB = """while n=$((n + 1)); do
  i=0; while [ $((i += 1)) -lt $((n % 7 * 3000)) ]; do :; done
  echo "GET /products/$((n * $$ % 900)) 200"; sleep 1
done"""
DESK, PHONE = ViewportSize(width=1440, height=860), ViewportSize(width=390, height=800)
WATCHED_MS = 12_000
"""So long a page is open before its picture is taken: plots fill meanwhile."""


def on(kind: str) -> list[dict[str, str]]:
    return [{"type": "memberOf", "expression": f"attribute:kind == {kind}"}]


def populate(stage: Stage) -> None:
    for number, zone in enumerate(ZONES, 1):
        stage.cluster.start_agent(number, 4096, 8192, {"ecs.availability-zone": zone, "kind": "real"})
    for number in range(SIMULATED):
        named = {"ecs.availability-zone": ZONES[number * len(ZONES) // SIMULATED], "kind": "simulated"}
        stage.ecs.register_container_instance(
            instanceIdentityDocument=json.dumps({"instanceId": f"m-{number + 1:02}"}),
            totalResources=[
                {"name": "CPU", "type": "INTEGER", "integerValue": 4096},
                {"name": "MEMORY", "type": "INTEGER", "integerValue": 8192},
            ],
            attributes=[{"name": name, "value": value} for name, value in named.items()],
        )
    stage.cluster.wait_agents(DEADLINE_S)
    for name, (count, cpu) in SERVICES.items():
        stage.define(name, cpu=cpu, memory=cpu * 3 // 2)
        stage.serve(name, count, placementConstraints=on("simulated"), placementStrategy=[{"type": "random"}])
        report_running(stage, name, count)
    stage.define("web", WEB, cpu=512, memory=256)
    stage.serve("web", 6, placementConstraints=on("real"))
    stage.define("report", memory=8704)
    stage.serve("report", 2)


def report_running(stage: Stage, service: str, count: int) -> None:
    deadline = time.monotonic() + DEADLINE_S
    while len(tasks := stage.ecs.list_tasks(serviceName=service)["taskArns"]) < count:
        if time.monotonic() > deadline:
            raise RuntimeError(f"only {len(tasks)} of the {count} tasks of {service} were placed")
        time.sleep(0.1)
    for task in tasks:
        stage.ecs.submit_task_state_change(task=task, status="RUNNING")


def photograph(stage: Stage, browser: Browser, folder: Path) -> None:
    page = browser.new_page(viewport=DESK)

    def take(name: str, after_ms: int = 1_000) -> None:
        page.wait_for_timeout(after_ms)
        page.screenshot(path=folder / f"console-{name}.png")

    page.goto(stage.url)
    populate(stage)
    take("cluster", 3_000)
    page.set_viewport_size(PHONE)
    take("phone")
    page.set_viewport_size(DESK)
    page.goto(f"{stage.url}#/services/web")
    stage.synod("service", "restart", "web", "--wait")
    take("service", WATCHED_MS)
    page.emulate_media(color_scheme="dark")
    page.goto(f"{stage.url}#/journal")
    page.get_by_text("leader", exact=True).wait_for()
    stage.synod("kill", "leader")
    stage.synod("service", "restart", "web", "--wait")
    take("journal", 3_000)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--to", type=Path, default=Path("docs/pictures"), help="the folder for the pictures")
    folder = parser.parse_args().to
    with (
        tempfile.TemporaryDirectory() as scratch,
        staged(Path(scratch), schedulers=2) as stage,
        chromium() as browser,
    ):
        photograph(stage, browser, folder)
    print(f"The pictures are in {folder}.")


if __name__ == "__main__":
    main()
