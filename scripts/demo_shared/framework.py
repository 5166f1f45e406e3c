"""A Mesos framework that computes cubes, one per task, and relaunches preempted tasks."""

import shlex
from contextlib import closing
from pathlib import Path
from uuid import uuid4

from tests.chaos.mesos.framework import PATH
from tests.chaos.mesos.messages import TERMINAL_STATES, Json, scalars, value
from tests.chaos.mesos.wire import Peer

SIZE = {"cpus": 1.0, "mem": 64.0}
SILENCE_S = 60.0


def sum_of_cubes(master: str, role: str, folder: Path, count: int, seconds: float) -> int:
    """Return the sum of what the tasks for 0 to ``count`` - 1 wrote."""
    peer, waiting, finished, own_id = Peer([master], SILENCE_S), set(range(count)), set[int](), ""

    def call(kind: str, **body: object) -> None:
        peer.post(PATH, {"type": kind, "framework_id": value(own_id), kind.lower(): body})

    def task(number: int, offer: Json) -> Json:
        script = (
            f"sleep {seconds}; echo $(({number} * {number} * {number})) > {shlex.quote(str(folder))}/{number}"
        )
        return {
            "name": f"cube-{number}",
            "task_id": value(f"{number}-{uuid4().hex}"),
            "agent_id": offer["agent_id"],
            "resources": scalars(**SIZE),
            "command": value(script),
        }

    def answer(offer: Json) -> None:
        has = {it["name"]: it["scalar"]["value"] for it in offer["resources"] if "scalar" in it}
        room = min(len(waiting), *(int(has.get(name, 0) // amount) for name, amount in SIZE.items()))
        launch = {
            "type": "LAUNCH",
            "launch": {"task_infos": [task(waiting.pop(), offer) for _ in range(room)]},
        }
        call(
            "ACCEPT", offer_ids=[offer["id"]], operations=[launch] * bool(room), filters={"refuse_seconds": 1}
        )

    def hear(status: Json) -> None:
        if "uuid" in status:
            call("ACKNOWLEDGE", **{name: status[name] for name in ("agent_id", "task_id", "uuid")})
        if status["state"] in TERMINAL_STATES:
            number = int(status["task_id"]["value"].partition("-")[0])
            (finished if status["state"] == "TASK_FINISHED" else waiting).add(number)

    info = {"name": "cubes", "user": "root", "role": role}
    with closing(peer.events(PATH, {"type": "SUBSCRIBE", "subscribe": {"framework_info": info}})) as events:
        for kind, event in events:
            if kind == "SUBSCRIBED":
                own_id = event["framework_id"]["value"]
            elif kind == "UPDATE":
                hear(event["status"])
            for offer in event["offers"] if kind == "OFFERS" else ():
                answer(offer)
            if len(finished) == count:
                call("TEARDOWN")
                return sum(int((folder / str(number)).read_text()) for number in range(count))
    raise RuntimeError(f"the Mesos master ended the stream after {len(finished)} of {count} tasks")
