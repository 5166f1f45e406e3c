"""The load of the row ``mixed``. Run as a program, this is that row's SDK scheduler."""

import json
import sys
from collections import Counter
from itertools import count
from typing import Any

import h11
import httpx
import trio

from cluster import keys, offers
from cluster.keys import DEFAULT_CLUSTER, Kind
from cluster.records import Deployment, QueuedRun, Service
from cluster.records.jobs import Job, Step
from journal.client import Journal
from journal.collector import calm_the_collector
from journal.util.endpoints import host_port
from schedulers.placement import strategy_of
from schedulers.sdk import open_scheduler
from scripts.bench.placement import DEFINITION, READY_S

CLUSTER = DEFAULT_CLUSTER
TASKS, AT_ONCE = 100, 2
"""Of a service or a job, and how many of each wait: as for one scheduler of the row ``placement``."""
TASKS_A_CALL = 10
"""Of the framework and of the SDK. With 100 the SDK, whose tasks cost least, places most of the mix."""
PATH = "/api/v1/scheduler"
RANDOM = (strategy_of("random"),)
"""As in the row ``placement``. A service would spread over zones."""


async def submit(journal: Journal, task_status: trio.TaskStatus[None]) -> None:
    """Keep services and jobs waiting: when one has all its tasks, the next is created."""
    numbers, placed = count(), Counter[str]()
    unheard = {Kind.SERVICE_TASK, Kind.OPEN_ATTEMPT}

    async def create(kind: Kind) -> None:
        name = f"n{next(numbers)}"
        if kind is Kind.SERVICE_TASK:
            await journal.offer(offers.create_service(CLUSTER, _service(name), at=await journal.revision()))
        else:
            run = QueuedRun(task_definition=DEFINITION.name, count=TASKS)
            await journal.offer(
                offers.submit_job(CLUSTER, name, Job(name=name, steps=(Step(name="all", run=run),)))
            )

    prefixes = [kind.key(CLUSTER) for kind in unheard]
    async with journal.tail(await journal.revision(), prefixes) as tail, trio.open_nursery() as nursery:
        for kind in [*unheard] * AT_ONCE:
            nursery.start_soon(create, kind)
        async for message in tail:
            for key in (keys.parse(change.key) for commit in message.commits for change in commit.changes):
                if key is None or key.kind not in (Kind.SERVICE_TASK, Kind.OPEN_ATTEMPT):
                    continue
                placed[name := key.service or key.job] += 1
                if placed[name] == TASKS:
                    nursery.start_soon(create, key.kind)
                if unheard == {key.kind}:
                    task_status.started()
                unheard.discard(key.kind)


def _service(name: str) -> Service:
    return Service(
        service_name=name,
        task_definition=DEFINITION.name,
        desired_count=TASKS,
        placement_strategy=RANDOM,
        deployments=(Deployment(id=name, task_definition=DEFINITION.name),),
    )


async def drive_framework(master: str, task_status: trio.TaskStatus[None]) -> None:
    """Be a framework that launches tasks in every resource offer, one call at a time."""
    numbers, is_first = count(), True
    async with (
        httpx.AsyncClient(base_url=f"http://{master}", timeout=READY_S, trust_env=False) as http,
        await trio.open_tcp_stream(*host_port(master)) as socket,
    ):
        stream = _Subscription(socket)
        headers = {"mesos-stream-id": await stream.open(master)}
        framework = (await stream.next())["subscribed"]["framework_id"]
        while True:
            for offer in (await stream.next()).get("offers", {}).get("offers", ()):
                accept = _accept(offer, [f"t{next(numbers)}" for _ in range(TASKS_A_CALL)])
                call = {"type": "ACCEPT", "framework_id": framework, "accept": accept}
                with trio.CancelScope(shield=True):  # httpx would leak the generator of the body
                    (await http.post(PATH, json=call, headers=headers)).raise_for_status()
                if is_first:
                    task_status.started()
                is_first = False


class _Subscription:
    """Reads a master's events. httpx leaks generators when one of its streams is cancelled."""

    def __init__(self, socket: trio.SocketStream) -> None:
        self._socket, self._http = socket, h11.Connection(h11.CLIENT)

    async def open(self, master: str) -> str:
        """Return the stream's id."""
        call = {"type": "SUBSCRIBE", "subscribe": {"framework_info": {"name": "bench", "user": "root"}}}
        body = json.dumps(call).encode()
        headers = [("host", master), ("content-length", str(len(body)))]
        for part in (h11.Request(method="POST", target=PATH, headers=headers), h11.Data(data=body)):
            await self._socket.send_all(self._http.send(part) or b"")
        response = await self._part()
        if response.status_code != 200:
            raise RuntimeError(f"the Mesos master answered SUBSCRIBE with {response.status_code}")
        return str(dict(response.headers)[b"mesos-stream-id"].decode())

    async def next(self) -> Any:
        """This master sends each record as one chunk."""
        parts = [await self._part()]
        while b"\n" not in (data := b"".join(it.data for it in parts)) or _is_short(data):
            parts.append(await self._part())
        return json.loads(data.partition(b"\n")[2])

    async def _part(self) -> Any:
        while (part := self._http.next_event()) is h11.NEED_DATA:
            self._http.receive_data(await self._socket.receive_some())
        return part


def _is_short(record: bytes) -> bool:
    length, _, text = record.partition(b"\n")
    return len(text) < int(length)


def _accept(offer: Any, names: list[str]) -> dict[str, Any]:
    task = {
        "command": {"value": DEFINITION.name},
        "resources": [{"name": "mem", "type": "SCALAR", "scalar": {"value": DEFINITION.memory}}],
    }
    infos = [{**task, "name": name, "task_id": {"value": name}} for name in names]
    return {"offer_ids": [offer["id"]], "operations": [{"type": "LAUNCH", "launch": {"task_infos": infos}}]}


async def watch_sdk(process: trio.Process, task_status: trio.TaskStatus[None]) -> None:
    """Start when the SDK's scheduler has placed a task. Raises ``RuntimeError`` if it exits."""
    assert process.stdout is not None
    if await process.stdout.receive_some():
        task_status.started()
    raise RuntimeError(f"the scheduler of the SDK exited with {await process.wait()}")


async def fill_slots(endpoints: str) -> None:
    """Fill new slots, one call at a time."""
    async with open_scheduler("bench", endpoints, cluster=CLUSTER) as scheduler:
        calm_the_collector()
        for number in count():
            whys = await scheduler.fill_many(
                [f"s{number}-{each}" for each in range(TASKS_A_CALL)], DEFINITION
            )
            if number == 0:
                if all(whys.values()):
                    raise SystemExit(whys.popitem()[1])
                print("placing", flush=True)


if __name__ == "__main__":
    trio.run(fill_slots, sys.argv[1])
