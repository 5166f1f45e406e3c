"""Executors that a test speaks for, and the master's part, written straight to the journal.

A puppet's process only relays connections to its agent. So the calls do come from the executor, as a process
or in a container, and the test decides what is said, and when.
"""

import base64
import itertools
import json
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import httpx
import trio

from agent.client.logs import LogReader, LogsAway
from agent.docker.api import DockerApi
from agent.logs.lines import Wanted
from cluster import offers
from cluster.kinds import Kind
from cluster.records import ContainerDefinition, LinuxParameters, Task, TaskDefinition
from cluster.records.frameworks import ExecutorEvent, Launch
from cluster.records.tasks import FrameworkTask
from cluster.state import InstanceView, TaskView
from journal.client import OfferRejected
from journal.offers import Offer, Put, prefix_range
from tests.dockerd import IMAGE, Dockerd
from tests.support.agent.cluster import CLUSTER, Console

Json = dict[str, Any]
FRAMEWORK = "f1"
RELAY = (
    "env | grep ^MESOS_; echo ready; E=$MESOS_AGENT_ENDPOINT;"
    " exec /bin/busybox nc -ll -p {port} -e /bin/busybox nc ${{E%:*}} ${{E#*:}}"
)
_numbers = itertools.count(1)


async def eventually[T](look: Callable[[], Awaitable[T | None]]) -> T:
    """Poll for what no event tells of. The console has the deadline."""
    while not (found := await look()):  # noqa: ASYNC110
        await trio.sleep(0.02)
    return found


def status(task_id: str, state: str, **fields: Any) -> Json:
    unique = base64.b64encode(uuid.uuid4().bytes).decode()
    return {"task_id": {"value": task_id}, "state": f"TASK_{state}", "uuid": unique, **fields}


class Events:
    """The response to SUBSCRIBE, in which each chunk must be one record."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._data = b""

    async def until(self, end: bytes) -> bytes:
        while end not in self._data:
            data = await self._stream.receive_some()
            assert data, "the stream has ended"
            self._data += data
        piece, _, self._data = self._data.partition(end)
        return piece

    async def any(self) -> tuple[str, Any]:
        size, chunk = int(await self.until(b"\r\n"), 16), await self.until(b"\r\n")
        length, record = chunk.split(b"\n")
        assert (size, int(length)) == (len(chunk), len(record))
        event = json.loads(record.decode("ascii"))
        return event["type"], event.get(event["type"].lower())

    async def next(self, kind: str) -> Any:
        """Return the body of the next event, which must be of this type."""
        found, body = await self.any()
        assert found == kind, (found, body)
        return body


@dataclass
class Puppet:
    console: Console
    instance: InstanceView
    definition: TaskDefinition
    name: str
    """The id of its task, and its executor id."""
    port: int
    confined: bool
    address: str = "127.0.0.1"
    environment: dict[str, str] = field(default_factory=dict)

    async def place(self, task: str, framework: FrameworkTask, launch: Launch, cpu: int, memory: int) -> None:
        record = Task(
            task_definition=self.definition.name,
            cpu=cpu,
            memory=memory,
            framework=framework,
            confined=self.confined,
            created_at=time.time(),
        )
        journal = self.console.journal
        written = Offer((Put(Kind.LAUNCH.key(CLUSTER, self.instance.id, task), launch.pack()),))
        while True:
            placing = offers.place(CLUSTER, self.instance.id, task, record, at=await journal.revision())
            try:
                await self.console.feed.reached(await journal.offer(offers.together(placing, written)))
                return
            except OfferRejected as conflict:  # a restarted agent serves its executors before it connects
                if conflict.receipt.key != Kind.ALIVE.key(CLUSTER, self.instance.id):
                    raise

    async def launch(self, task_id: str, *, cpu: int = 10, memory: int = 16, **info: Any) -> str:
        """Place a task inside it; return Synod's id of that."""
        task = f"task{next(_numbers)}"
        framework = FrameworkTask(id=FRAMEWORK, task_id=task_id, executor_id=self.name, executor=self.name)
        launch = Launch(info=json.dumps({"task_id": {"value": task_id}, **info}))
        await self.place(task, framework, launch, cpu, memory)
        return task

    def view(self, task: str) -> TaskView:
        view = self.console.feed.state.task(CLUSTER, task)
        assert view is not None
        return view

    async def log(self, task: str) -> list[str]:
        async with LogReader(teams=set) as reader:
            page = await reader.read(self.console.feed.state, self.view(task), "main", Wanted())
        return [line.data.decode() for line in page.lines]

    async def connect(self, docker: Dockerd) -> None:
        """Wait until it relays."""

        async def environment() -> dict[str, str] | None:
            try:
                lines = await self.log(self.name)
            except LogsAway:
                return None
            return dict(line.split("=", 1) for line in lines if "=" in line) if "ready" in lines else None

        view = await self.console.until(self.name, "RUNNING", "STOPPED")
        assert view.observed and view.last_status == "RUNNING", view.observed
        self.environment = await eventually(environment)
        if self.instance.attributes["runtime"] == "docker":
            async with DockerApi(docker.socket) as api:
                found = await api.inspect(f"synod-{self.name}-main")
            assert found is not None
            self.address = found["NetworkSettings"]["Networks"]["bridge"]["IPAddress"]
        await self.until_served()

    async def until_served(self) -> None:
        async def is_served() -> bool:
            try:
                return (await self.request("GET", "/state")).is_success
            except httpx.TransportError:
                return False

        await eventually(is_served)

    async def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        async with httpx.AsyncClient(trust_env=False, timeout=None, verify=False) as client:
            return await client.request(method, f"http://{self.address}:{self.port}{path}", **options)

    def body(self, kind: str, **body: Any) -> Json:
        ids = {"framework_id": {"value": FRAMEWORK}, "executor_id": {"value": self.name}}
        return {"type": kind, **ids, kind.lower(): body}

    async def call(self, kind: str, **body: Any) -> httpx.Response:
        return await self.request("POST", "/api/v1/executor", json=self.body(kind, **body))

    async def update(self, task_id: str, state: str, **fields: Any) -> Json:
        sent = status(task_id, state, **fields)
        response = await self.call("UPDATE", status=sent)
        assert response.status_code == 202, response.text
        return sent

    @asynccontextmanager
    async def subscribed(self, **body: Any) -> AsyncIterator[Events]:
        call = json.dumps(self.body("SUBSCRIBE", **body))
        head = f"POST /api/v1/executor HTTP/1.1\r\nHost: agent\r\nContent-Length: {len(call)}\r\n\r\n"
        async with await trio.open_tcp_stream(self.address, self.port) as stream:
            await stream.send_all((head + call).encode())
            events = Events(stream)
            assert (await events.until(b"\r\n\r\n")).startswith(b"HTTP/1.1 200 ")
            yield events

    async def outbox(self, task: str) -> list[ExecutorEvent]:
        prefix = Kind.EXECUTOR_EVENT.key(CLUSTER, self.instance.id, task)
        found = await self.console.journal.scan(*prefix_range(prefix))
        return [ExecutorEvent.unpack(record.value) for _, record in found.items]

    async def statuses(self, task: str) -> list[Json]:
        return [json.loads(event.status) for event in await self.outbox(task)]

    async def states(self, task: str) -> list[str]:
        return [each["state"].removeprefix("TASK_") for each in await self.statuses(task)]


async def place_puppet(
    console: Console,
    runtime: str = "process",
    *,
    script: str = RELAY,
    checkpoint: bool = False,
    memory: int = 0,
    confined: bool = False,
    grace_s: int = 0,
    **definition_fields: Any,
) -> Puppet:
    number = next(_numbers)
    port = 12_000 + number  # below those of `free_ports`
    container = ContainerDefinition(
        name="main",
        image=IMAGE,
        command=("sh", "-c", script.format(port=port)),
        memory=8,
        linux_parameters=LinuxParameters(init_process_enabled=True),
    )
    definition = TaskDefinition(family=f"executor{number}", revision=1, container_definitions=(container,))
    definition = replace(definition, **definition_fields)
    await console.journal.offer(offers.register_task_definition(definition))
    instance = next(it for it in console.feed.state.instances(CLUSTER) if it.attributes["runtime"] == runtime)
    puppet = Puppet(console, instance, definition, f"executor{number}", port, confined)
    launch = Launch(
        info=json.dumps({"data": "aGk=", "shutdown_grace_period": {"nanoseconds": str(grace_s * 10**9)}}),
        framework_info=json.dumps({"name": "puppets", "checkpoint": checkpoint}),
    )
    await puppet.place(puppet.name, FrameworkTask(id=FRAMEWORK, executor_id=puppet.name), launch, 0, memory)
    return puppet
