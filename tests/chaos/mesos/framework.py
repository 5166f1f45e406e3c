"""A Mesos framework that may be killed at any moment. It runs a few tasks, or ignores its resource offers.

Its only state is the notes file, a write-ahead log of its id, of each task before it is launched, and of
each update before it is acknowledged. After any failure it resubscribes with its id at any master, and
reconciles. Its calls also go to any master.
"""

import argparse
import json
import os
import shlex
import ssl
import sys
import time
from contextlib import closing, suppress
from pathlib import Path

from journal.security.credentials import load_identity
from tests.chaos.mesos.messages import TERMINAL_STATES, Json, scalars, value
from tests.chaos.mesos.wire import FAILURES, RETRY_S, Peer

PATH = "/api/v1/scheduler"
TASK_LOG, STOP_FILE = "tasks.log", "enough"
"""Files in the framework's directory: the log that tasks write, and a flag that stops further launches."""
TIMEOUT_S = 7.0
"""The timeout of a call or a stream. A master may be paused for longer than this."""
REVIEW_S = 3.0
"""The interval at which the framework reconciles its tasks, and kills those that never exit by themselves."""
OPEN_MAX = 4
CPUS, MEM = 0.03125, 64
KINDS = [f"{how}-{what}" for what in ("finishes", "fails", "stays") for how in ("command", "executor")]
"""The suffixes of task ids, used round-robin. A suffix selects how the task is run and how it ends."""
SCRIPTS = {
    "finishes": 'sleep 1; echo "done $MESOS_TASK_ID" >> {file}',
    "fails": "sleep 1; exit 3",
    "stays": "exec sleep 100000",
}


def read_notes(file: Path) -> list[Json]:
    """Return the records of a framework's write-ahead log, skipping a partly written last line."""
    return [json.loads(line) for line in file.read_text().split("\n")[:-1]]


class Framework:
    def __init__(self, master: Peer, notes: Path, info: Json, *, hoards: bool) -> None:
        self._master, self._notes, self._info, self._hoards = master, notes, info, hoards
        self._id, self._launched, self._review_at = "", 0, 0.0
        self._open: dict[str, str] = {}
        """The latest state of each task for which no terminal update has arrived."""
        for note in read_notes(notes):
            self._learn(note)

    def _note(self, what: str, **fields: object) -> None:
        note = {"what": what, "framework": self._id, **fields}
        with self._notes.open("a") as file:
            file.write(json.dumps(note) + "\n")
        self._learn(note)

    def _learn(self, note: Json) -> None:
        if note["what"] == "subscribed":
            self._id = note["framework"]
        elif note["what"] == "removed":
            self._id, self._open = "", {}
        elif note["what"] == "launch":
            self._launched += 1
            self._open[note["task"]] = "TASK_STAGING"
        elif note["state"] in TERMINAL_STATES:
            self._open.pop(note["task"], None)
        elif note["task"] in self._open:
            self._open[note["task"]] = note["state"]

    def follow(self) -> None:
        """Subscribe to a master and handle its events until the stream ends. Raises one of ``FAILURES``."""
        info = {**self._info, **({"id": value(self._id)} if self._id else {})}
        call = {"type": "SUBSCRIBE", "subscribe": {"framework_info": info}}
        with closing(self._master.events(PATH, call)) as events:
            for kind, event in events:
                if kind == "ERROR":
                    if event["message"] == "Framework has been removed":
                        self._note("removed")
                    return
                if kind == "SUBSCRIBED":
                    self._note("subscribed", framework=event["framework_id"]["value"], at=self._master.asked)
                    self._review_at = 0.0
                elif kind == "UPDATE":
                    self._handle_update(event["status"])
                elif kind == "OFFERS" and not self._hoards:
                    for offer in event["offers"]:
                        self._handle_offer(offer)
                if time.monotonic() >= self._review_at:
                    self._review()

    def _call(self, kind: str, **body: object) -> None:
        self._master.post(PATH, {"type": kind, "framework_id": value(self._id), kind.lower(): body})

    def _handle_update(self, status: Json) -> None:
        fields = {name: status.get(name, "") for name in ("state", "uuid", "reason", "message")}
        self._note("update", task=status["task_id"]["value"], **fields)
        if "uuid" in status:
            self._call("ACKNOWLEDGE", **{name: status[name] for name in ("agent_id", "task_id", "uuid")})

    def _review(self) -> None:
        self._review_at = time.monotonic() + REVIEW_S
        if self._open:
            self._call("RECONCILE", tasks=[{"task_id": value(task)} for task in self._open])
        for task, state in self._open.items():
            if task.endswith("stays") and state == "TASK_RUNNING":
                self._call("KILL", task_id=value(task))

    def _handle_offer(self, offer: Json) -> None:
        has = {resource["name"]: resource for resource in offer["resources"]}
        needs = {"cpus": 2 * CPUS, "mem": 2 * MEM}  # with an executor
        fits = "ports" in has and all(k in has and has[k]["scalar"]["value"] >= needs[k] for k in needs)
        response = {"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 2}}
        if not fits or len(self._open) >= OPEN_MAX or self._notes.with_name(STOP_FILE).exists():
            self._call("DECLINE", **response)
            return
        task = f"{self._info['name']}-{self._launched}-{KINDS[self._launched % len(KINDS)]}"
        port = has["ports"]["ranges"]["range"][0]["begin"]
        ports = {"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": port, "end": port}]}}
        info = {"name": task, "task_id": value(task), "agent_id": offer["agent_id"], **self._program(task)}
        info["resources"] = [*scalars(cpus=CPUS, mem=MEM), ports]
        self._note("launch", task=task)
        self._call("ACCEPT", **response, operations=[{"type": "LAUNCH", "launch": {"task_infos": [info]}}])

    def _program(self, task: str) -> Json:
        file, (*_, how, what) = shlex.quote(str(self._notes.with_name(TASK_LOG))), task.split("-")
        if how == "command":
            script = 'echo "begin $MESOS_TASK_ID" >> {file}; ' + SCRIPTS[what]
            return {"command": value(script.format(file=file))}
        root, python = shlex.quote(str(Path(__file__).parents[3])), shlex.quote(sys.executable)
        command = value(f"PYTHONPATH={root} exec {python} -m tests.chaos.mesos.executor {file}")
        resources = scalars(cpus=CPUS, mem=MEM)
        return {"executor": {"executor_id": value("executor"), "command": command, "resources": resources}}


def tls_of(trusted: str, own: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=trusted)
    load_identity(context, own)
    return context


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("masters", metavar="HOST:PORT,...")
    parser.add_argument("notes", type=Path, help="an existing file, which also gives the framework its name")
    parser.add_argument("--failover-timeout", type=float, default=3600.0)
    parser.add_argument("--role", default="*")
    parser.add_argument("--hoard", action="store_true")
    parser.add_argument("--tls", nargs=2, metavar=("TRUSTED", "OWN"))
    options = parser.parse_args()
    master = Peer(options.masters.split(","), TIMEOUT_S, tls_of(*options.tls) if options.tls else None)
    info = {"name": options.notes.stem, "user": "root", "checkpoint": True, "role": options.role}
    info["failover_timeout"] = options.failover_timeout
    framework, parent = Framework(master, options.notes, info, hoards=options.hoard), os.getppid()
    while os.getppid() == parent:
        with suppress(*FAILURES):
            framework.follow()
        time.sleep(RETRY_S)


if __name__ == "__main__":
    main()
