"""Compose projects on the two machines of ``projects.py``."""

import psutil
import pytest
import trio

from cluster.feed import follow
from cluster.syntax.networks import REACH, ROUTED
from journal.client import connect
from tests.agent.enclosed import projects
from tests.agent.enclosed.machines import CLUSTER, DEADLINE_S, NODE, SYNOD
from tests.agent.enclosed.projects import FETCHES, SERVES, Engines, Project
from tests.dockerd import IMAGE
from tests.support.waiting import eventually

machines = projects.machines
COMPOSE = f"""
x-server: &server
  image: {IMAGE}
  init: true
  mem_limit: 32m
  command: [sh, -c, "{SERVES.replace("$", "$$")}"]
  healthcheck: {{test: "true", interval: 500ms}}
services:
  web: {{<<: *server, networks: [front, back]}}
  db: {{<<: *server, networks: {{back: {{aliases: [sql]}}}}}}
networks: {{front: , back: {{internal: true}}}}
"""


@pytest.mark.long
async def test_two_projects_of_one_file_span_the_machines_and_follow_a_move(machines: Engines) -> None:
    machines.start("api", *SYNOD, *machines.commands["api"][0], "--identity", str(machines.folder / "api"))
    (file := machines.folder / "compose.yaml").write_text(COMPOSE)
    api = ("--endpoint-url", "https://127.0.0.1:8400", "--identity", str(machines.operator))
    await eventually(lambda: any(it.laddr.port == 8400 for it in psutil.net_connections("tcp")))
    async with connect([NODE], identity=machines.operator) as journal, follow(journal) as feed:
        with trio.fail_after(3 * DEADLINE_S):
            await feed.until(lambda state: len(state.instances_with(CLUSTER, REACH, ROUTED)) == 2)
            async with trio.open_nursery() as both:
                for name in ("shop", "blog"):
                    both.start_soon(trio.run_process, (*SYNOD, "apply", "--wait", "-p", name, file, *api))
            it = Project(machines, journal, feed)
            on = {name: await it.adopt(name) for name in ("shop-web", "shop-db", "blog-web", "blog-db")}

            async def answers(name: str, other: str) -> list[str]:
                return await it.says(name, FETCHES.format(other))

            for name in ("shop", "blog"):
                assert await answers(f"{name}-web", "sql") == [it.tasks[f"{name}-db"]]
                assert await answers(f"{name}-db", "web") == [it.tasks[f"{name}-web"]]
            assert it.heard("shop-db", it.address("shop-db"), "blog-web", "shop-web") == {"shop-web"}

            await trio.run_process((*SYNOD, "instance", "drain", on["shop-db"], *machines.as_operator))
            for name in ("shop-db", "shop-web"):
                await it.adopt(name, but=on["shop-db"])
            assert await answers("shop-web", "db") == [it.tasks["shop-db"]]
