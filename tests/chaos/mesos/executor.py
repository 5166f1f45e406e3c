"""A custom Mesos executor that survives agent restarts. The suffix of a task's id selects its behaviour.

It appends a line to the file named by its argument when a task starts, and when it has finished its work.
"""

import base64
import os
import sys
import threading
import time
import uuid
from contextlib import closing, suppress
from pathlib import Path

from tests.chaos.mesos.messages import TERMINAL_STATES, Json, value
from tests.chaos.mesos.wire import FAILURES, RETRY_S, Peer

PATH = "/api/v1/executor"
WORK_S = 1.0


class Executor:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._agent = Peer([os.environ["MESOS_AGENT_ENDPOINT"]], None)
        self._ids = {k: value(os.environ[f"MESOS_{k.upper()}"]) for k in ("framework_id", "executor_id")}
        self._lock = threading.Lock()
        self._live: set[str] = set()
        self._tasks: dict[str, Json] = {}
        self._updates: dict[str, Json] = {}
        """Unacknowledged tasks by id, and unacknowledged updates by uuid."""

    def run(self) -> None:
        """Subscribe and handle events, reconnecting as needed, until the agent sends SHUTDOWN."""
        while True:
            with self._lock:
                tasks, updates = list(self._tasks.values()), list(self._updates.values())
            body = {"unacknowledged_tasks": tasks, "unacknowledged_updates": updates}
            call = {"type": "SUBSCRIBE", **self._ids, "subscribe": body}
            with suppress(*FAILURES), closing(self._agent.events(PATH, call)) as events:
                for kind, event in events:
                    if kind == "SHUTDOWN":
                        return
                    self._handle_event(kind, event)
            time.sleep(RETRY_S)

    def _handle_event(self, kind: str, event: Json) -> None:
        if kind == "LAUNCH":
            task = event["task"]["task_id"]["value"]
            self._write("begin", task)
            with self._lock:
                self._tasks[task] = event["task"]
                self._live.add(task)
            self._update(task, "TASK_RUNNING")
            if not task.endswith("stays"):
                threading.Thread(target=self._work, args=(task,), daemon=True).start()
        elif kind == "KILL":
            self._update(event["task_id"]["value"], "TASK_KILLED")
        elif kind == "ACKNOWLEDGED":
            with self._lock:
                self._tasks.pop(event["task_id"]["value"], None)
                self._updates.pop(event["uuid"], None)
        elif kind == "SUBSCRIBED":
            with self._lock:  # an update may have failed while it was subscribing
                for update in self._updates.values():
                    self._send(update)

    def _work(self, task: str) -> None:
        time.sleep(WORK_S)
        if task.endswith("finishes"):
            self._write("done", task)
        self._update(task, "TASK_FINISHED" if task.endswith("finishes") else "TASK_FAILED")

    def _update(self, task: str, state: str) -> None:
        name = base64.b64encode(uuid.uuid4().bytes).decode()
        status = {"task_id": value(task), "state": state, "uuid": name, "source": "SOURCE_EXECUTOR"}
        with self._lock:
            if task not in self._live:
                return
            if state in TERMINAL_STATES:
                self._live.remove(task)
            self._updates[name] = {"status": status}
            self._send(self._updates[name])

    def _send(self, update: Json) -> None:
        with suppress(*FAILURES):
            self._agent.post(PATH, {"type": "UPDATE", **self._ids, "update": update})

    def _write(self, what: str, task: str) -> None:
        with self._file.open("a") as file:
            file.write(f"{what} {task}\n")


if __name__ == "__main__":
    Executor(Path(sys.argv[1])).run()
