"""A cluster of one Debian machine with the usual workloads, as its operator and its visitors see it."""

import base64
import io
import json
import os
import subprocess
import sys
import tarfile
import threading
import time
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from tests.hosts.debian.guest import ADDRESS, FILES, OUTSIDE, REGISTRY, Guest, until
from tests.hosts.debian.images import ROOT

IMAGE = f"{REGISTRY}/busybox:1"
WEB, OUTWARD, DATABASE = "8080/", "8080/cgi-bin/fetch", "8081/cgi-bin/fetch"
"""Ports and paths of the balancer: `web` itself, the outside through `web`, and `db` through `app`."""
WEB_COUNT = 2
LONG_STEPS = ("container", "own-address", "process")
RECOVERY_S = 1500.0


def server(fetched: str) -> str:
    """Return a script for an image that serves a page, and another server's. As nginx, it ends on SIGTERM."""
    cgi = f"#!/bin/sh\\necho\\nwget -qO- {fetched}\\n"
    return (
        f"cd /tmp; echo hello > index.html; mkdir -p cgi-bin; printf '{cgi}' > cgi-bin/fetch;"
        " chmod +x cgi-bin/fetch; trap 'exit 0' TERM; httpd -f & wait"
    )


DB = (
    "cd /data; [ -e index.html ] || { cat /proc/sys/kernel/random/uuid > index.html; sync; };"
    " trap 'sleep 5; touch closed; exit 0' TERM; httpd -f & wait"
)
"""It makes its data once, and takes some seconds to close it."""
COMPOSE = {
    "name": "shop",
    "services": {
        "db": {"image": IMAGE, "command": ["sh", "-c", DB], "volumes": ["data:/data"]},
        "app": {
            "image": IMAGE,
            "command": ["sh", "-c", server("http://db/")],
            "ports": ["80"],
            "depends_on": ["db"],
        },
    },
    "volumes": {"data": {}},
}
SLEEP = "trap 'exit 143' TERM; sleep 7000 & wait"
JOB = {
    "name": "long",
    "tasks": {
        "container": {"image": IMAGE, "command": SLEEP},
        "own-address": {"image": IMAGE, "command": SLEEP, "definition": {"networkMode": "awsvpc"}},
        "process": {"command": "sleep 7000"},
        "report": {"command": "true", "after": LONG_STEPS},
    },
}


def get(place: str, timeout_s: float = 60) -> str:
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with direct.open(f"http://{ADDRESS}:{place}", timeout=timeout_s) as response:
            return response.read().decode().strip()
    except urllib.error.HTTPError as error:
        with error:
            return f"status {error.code}"
    except OSError as error:
        return repr(error)


class Site:
    def __init__(self, guest: Guest) -> None:
        self.guest = guest
        self.pages: dict[str, str] = {}
        """What visitors should get."""

    def install(self, file: str) -> None:
        self.guest.ok(
            f"curl -fsSo /run/synod.run http://{FILES}/{file}; sh /run/synod.run; rm /run/synod.run"
        )

    def create(self, file: str) -> None:
        """Make a new machine a cluster, and start the workloads."""
        guest = self.guest
        until(lambda: guest.ok(f"systemctl is-active docker; ip address | grep {ADDRESS}"), "it has booted")
        assert "leveldb" not in guest.ok("ls /usr/lib/*-linux-gnu")
        self.install(file)
        # Under emulation the upkeep would take most of each minute. It still runs at each boot.
        timer = "/etc/systemd/system/synod-machine.timer.d"
        rarely = "[Timer]\\nOnUnitInactiveSec=\\nOnActiveSec=1\\n"
        guest.ok(f"mkdir {timer}; printf '{rarely}' > {timer}/rarely.conf")
        guest.ok("synod machine create")
        self.start_workloads()

    def start_workloads(self) -> None:
        self._take_identity()
        web = ("--image", IMAGE, "--port", 80, "--expose", 8080, "--count", WEB_COUNT)
        self.synod("service", "create", "web", *web, "--", "sh", "-c", server(f"http://{OUTSIDE}:5000/v2/"))
        self.synod("apply", self.file("compose.yaml", COMPOSE))
        self.synod("expose", "shop-app", "--port", 8081)
        self.synod("job", "run", self.job_file(JOB))
        until(self.volume, "the database has its data")
        self.attach()
        self.is_well()

    def attach(self) -> None:
        """Learn what it takes to use and to judge a machine that has its workloads."""
        self._take_identity()
        self.pages = {
            WEB: "hello",
            OUTWARD: "{}",
            DATABASE: self.guest.ok(f"cat {self.volume()}/index.html").strip(),
        }

    def volume(self) -> str:
        [page] = self.guest.ok("ls /var/lib/docker/volumes/*/_data/index.html").split()
        return page.removesuffix("/index.html")

    def run(self, *words: object) -> subprocess.CompletedProcess[str]:
        """Run a command outside the guest, as from the operator's laptop."""
        environment = os.environ | {
            "PYTHONPATH": str(ROOT),
            "SYNOD_ENDPOINTS": f"{ADDRESS}:7401",
            "AWS_ENDPOINT_URL": f"https://{ADDRESS}:8400",
            "SYNOD_IDENTITY": str(self.guest.folder / "operator"),
        }
        words = tuple(map(str, words))
        end = words.index("--") if "--" in words else len(words)
        command = [sys.executable, "-m", "synod", *words[:end], "--timeout", "300", *words[end:]]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=RECOVERY_S)

    def synod(self, *words: object) -> str:
        done = self.run(*words)
        assert done.returncode == 0, f"{words}: exit code {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def json(self, *words: object) -> Any:
        return json.loads(self.synod(*words, "--json"))

    def tasks(self) -> set[str]:
        """Return those that have not stopped."""
        return {task["task"] for task in self.json("ps")["tasks"]}

    def attempts(self, job: str = "long") -> dict[str, list[str]]:
        """Return the states of each step's attempts."""
        states: dict[str, list[str]] = {}
        for attempt in self.json("job", "attempts", job)["attempts"]:
            states.setdefault(attempt["step"], []).append(attempt["state"])
        return states

    def serves(self) -> None:
        def is_served() -> bool:
            pages = {place: get(place, 20) for place in self.pages}
            assert pages == self.pages, pages
            return True

        until(is_served, "the services answer", RECOVERY_S)

    def is_well(self, *, lost: int = 0) -> None:
        """Wait until all runs and answers, each step after ``lost`` attempts, and the machine says so."""

        def has_settled() -> dict[str, list[str]]:
            attempts = self.attempts()
            latest = [states[-1] for states in attempts.values()]
            is_again = all(len(states) > lost for states in attempts.values())
            assert "FAILED" in latest or (is_again and latest == ["RUNNING"] * len(LONG_STEPS)), attempts
            return attempts

        def is_steady() -> bool:
            services, machines = self.synod("service", "list"), self.json("machine", "list")["machines"]
            assert services.count("steady") == 3, services
            assert [machine["health"] for machine in machines] == ["ok"], machines
            return True

        self.serves()  # first: it is the cheapest to ask for
        attempts = until(has_settled, "the job runs", RECOVERY_S)
        assert attempts == {step: ["LOST"] * lost + ["RUNNING"] for step in LONG_STEPS}
        until(is_steady, "the services are steady", RECOVERY_S)

    @contextmanager
    def undisturbed(self) -> Iterator[None]:
        """No request fails meanwhile, and no task is started or stopped."""
        before, is_over, failures = self.tasks(), threading.Event(), []

        def visit() -> None:
            while not is_over.wait(3):
                for place, page in self.pages.items():
                    if (answer := get(place)) != page:
                        failures.append(f"{time.strftime('%T')} {place}: {answer!r}")

        visitor = threading.Thread(target=visit)
        visitor.start()
        try:
            yield
            self.is_well()
        finally:
            is_over.set()
            visitor.join()
        assert not failures, "\n".join(failures)
        assert self.tasks() == before

    def _take_identity(self) -> None:
        packed = self.guest.ok("tar -chC /var/lib/synod-machine/identity operator | base64")
        with tarfile.open(fileobj=io.BytesIO(base64.b64decode(packed))) as archive:
            archive.extractall(self.guest.folder)

    def file(self, name: str, content: object) -> str:
        (self.guest.folder / name).write_text(json.dumps(content))
        return str(self.guest.folder / name)

    def job_file(self, job: dict[str, Any]) -> str:
        """Write a job that takes no files with it: the guest's disk is in the same folder."""
        return self.file(f"{job['name']}.yaml", job | {"files": False})
