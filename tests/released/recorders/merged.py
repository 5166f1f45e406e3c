"""Compose projects of 0.2.0, which merged services that depend on each other into one task.

In ``cluster``, the project ``wiki`` runs in Docker. Its containers and volumes are recorded as the engine
describes them, and the volumes' files are in ``volumes``. In ``processes``, the project ``tool`` runs as
processes. Both were stopped by ``synod down``, which leaves the tasks' records as they were.
"""

import os
import shutil
import time
from pathlib import Path
from typing import Any

import httpx

from tests.dockerd import IMAGE, dockerd
from tests.released.release import Release
from tests.support.waiting import until

BASE_PORT, API_PORT, WEB_PORT = 12_100, 12_900, 12_980
WIKI = f"""
name: wiki
x-all: &all {{image: "{IMAGE}", stop_grace_period: 1s, environment: {{RELEASE: "${{RELEASE}}"}}}}
volumes: {{data: {{}}}}
services:
  web:
    <<: *all
    command: sh -c 'cd /tmp; httpd; while sleep 0.2; do wget -qO got db:5432/rows && mv got rows; done'
    ports: ["{WEB_PORT}:80"]
    depends_on: [db]
  db:
    <<: *all
    volumes: ["data:/data", "/own"]
    command:
      - sh
      - -c
      - |
        mkdir /data/lock || echo second-writer >> /data/rows
        trap 'sleep 0.5; rmdir /data/lock; exit' TERM
        echo $$RELEASE | tee -a /own/rows >> /data/rows
        httpd -p 5432 -h /data; sleep 3600 & wait
    stop_grace_period: 20s
"""
"""Each start of ``db`` adds a row to a named volume, which ``web`` serves, and to an anonymous one."""
TOOL = "name: tool\nservices: {a: {image: Unused, command: sleep 900}}"


def served_rows() -> list[str] | None:
    try:
        return httpx.get(f"http://127.0.0.1:{WEB_PORT}/rows", trust_env=False).text.split()
    except httpx.TransportError:
        return None


def _apply(synod: Release, text: str) -> None:
    file = synod.source / "compose.yaml"
    file.write_text(text)
    synod("apply", str(file))


def record(synod: Release, data: Path) -> dict[str, Any]:
    options = (
        f"--nodes 1 --agents 1 --tls off --healthy-after 0 --base-port {BASE_PORT} --api-port {API_PORT}"
    )
    os.environ["RELEASE"] = "1"
    processes = Release(synod.source, data / "processes")
    with processes.running(options):
        _apply(processes, TOOL)
        until(lambda: "RUNNING" in processes("ps"))

    with dockerd() as engine:
        with synod.running(f"{options} --runtime docker --docker-socket {engine.socket}"):
            pass
        synod.set_agent_options("--pull", "prefer-cached")
        with synod.running():
            _apply(synod, WIKI)
            until(lambda: served_rows() == ["1"] and "RUNNING" in synod("ps"))
        names = [container["Id"] for container in engine.call(lambda api: api.containers([]))]
        containers = [engine.call(lambda api, name=name: api.inspect(name)) for name in names]
        volumes = engine.call(lambda api: api.volumes())
        for volume in volumes:
            shutil.copytree(volume["Mountpoint"], data / "volumes" / volume["Name"])
    return {
        "socket": str(engine.socket),
        "folder": str(synod.folder),
        "containers": {
            container["Name"]: {key: container[key] for key in ("Id", "Config", "HostConfig")}
            for container in sorted(containers, key=lambda container: container["Created"])
        },
        "volumes": {volume["Name"]: volume["Labels"] for volume in volumes},
        "stopped": time.time(),
    }
