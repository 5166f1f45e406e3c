"""Gives a task the access keys of its role, as AWS's SDKs fetch them (``cluster.secrets.task_keys``).

SDKs accept a plain ``AWS_CONTAINER_CREDENTIALS_FULL_URI`` on loopback only. So the agent listens on the
machine's loopback, and on that of each container with a role and a network of its own. ECS redirects a
link-local address instead, which takes firewall rules and allows one agent a machine.

A task's network (awsvpc) exists before its containers, so the listener does too. In bridge mode Docker makes
the network as it starts the container, and the listener follows.

The same port takes the calls that are signed with these keys (``agent.serve.relay``).
"""

import datetime
import hmac
import socket
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import Self

import trio

from agent.decide import sdk
from agent.decide.model import ContainerState, Given, LocalTask
from agent.docker.api import DockerError
from agent.features import Context, Feature
from agent.serve.relay import REQUEST_BYTES_MAX, Relay
from agent.serve.task_metadata import listen_for_tasks
from agent.supervision.isolation import join_network
from cluster import keys
from cluster.secrets.task_keys import FROM_IAM, SESSION_S, Session, fetch_token, read_token, role_secret_key
from journal.errors import JournalError
from journal.http import Door, HttpServer, Limits, Reply, Request, json_reply, text

HOST = "127.0.0.1"
CREDENTIALS_PORT_FILE = "credentials-port.json"
PATH = "/v2/credentials/"
ONLY_TASKS = (
    "This is Synod's endpoint for calls with the keys of the task's role."
    " To call AWS with other keys, set AWS_IGNORE_CONFIGURED_ENDPOINT_URLS=true."
)


class TaskCredentials(Feature):
    def __init__(self, context: Context, sockets: list[trio.SocketListener]) -> None:
        super().__init__(context)
        self._agent, self._journal, self._log = context.agent, context.journal, context.log
        self._names = context.options.names
        self._sockets = sockets
        self._port: int = sockets[0].socket.getsockname()[1]
        access = context.access
        relay = self._relay = Relay(context.journal, access.credentials, context.nursery) if access else None
        limits = Limits(connections_max=256, body_bytes_max=REQUEST_BYTES_MAX)
        door = Door(serves_strangers=True)  # tasks run as any user, and show their tokens
        self._server = HttpServer(
            self._respond,
            self._log,
            limits,
            door=door,
            uncounted=lambda: relay.inflight.total() if relay else 0,
        )
        """One for all listeners, so that its limit holds however many tasks there are."""
        self._inside: dict[tuple[str, str], trio.CancelScope] = {}
        """Ends the listener of a (task, container)."""
        self._secrets: dict[str, bytes] = {}
        """Of their roles, by task: keys are renewed while the journal is away."""

    @classmethod
    async def open(cls, context: Context) -> Self | None:
        sockets, _ = await listen_for_tasks(context.folder.path, HOST, context.log, CREDENTIALS_PORT_FILE)
        return cls(context, sockets) if sockets else None

    async def run(self) -> None:
        """Serve the machine's own network until cancelled."""
        await self._server.serve(self._sockets)

    def needs_preparing(self, local: LocalTask) -> bool:
        return bool(local.role)

    async def give(self, local: LocalTask, given: Given) -> Given:
        """Add what tells a task's SDKs where their keys and the API are. Raises ``JournalError``."""
        secret = await self._secret(local)
        if secret is None:  # definitions that come from AWS name roles that they do not need here
            self._log.warning("task.role_unknown", task=local.id, role=local.role, action="it gets no keys")
            return replace(given, lacks_keys=self._relay is not None)
        url = f"http://{HOST}:{self._port}"
        variables = {
            **given.variables,
            "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{url}{PATH}{local.id}",
            "AWS_CONTAINER_AUTHORIZATION_TOKEN": fetch_token(secret, local.id),
        }
        if self._relay is None:
            return replace(given, variables=variables)
        # A task with an operator's role may call AWS itself with keys that we cannot see.
        settings = sdk.settings(url, self._names.region) if secret.startswith(FROM_IAM) else {}
        variables["SYNOD_API_URL"] = url
        return replace(given, variables=variables, sdk_settings=settings, account=self._names.account)

    async def _secret(self, local: LocalTask) -> bytes | None:
        if local.id not in self._secrets:
            place = role_secret_key(local.role)
            at = await self._journal.get(place)
            if at is None:
                return None
            reason = keys.task(self._agent.cluster, self._agent.instance, local.id)
            secret = await self._journal.open_sealed(place, at.value, reason=reason)
            self._secrets = {task: kept for task, kept in self._secrets.items() if task in self._agent.local}
            self._secrets[local.id] = secret
        return self._secrets[local.id]

    async def _respond(self, request: Request) -> Reply:
        if self._relay is None or request.path.startswith(PATH):
            return await self._keys(request)
        session = read_token(request.headers.get("x-amz-security-token", ""))
        if session is None or session.task not in self._agent.local:
            return text(ONLY_TASKS, HTTPStatus.FORBIDDEN)
        return await self._relay.forward(session.task, request)

    async def _keys(self, request: Request) -> Reply:
        task = request.path.removeprefix(PATH)
        local = self._agent.local.get(task)
        try:
            secret = await self._secret(local) if local and local.role else None
        except JournalError as error:
            return text(f"the role cannot be read: {error}", HTTPStatus.SERVICE_UNAVAILABLE)
        shown = request.headers.get("authorization", "").encode()
        if not local or not secret or not hmac.compare_digest(shown, fetch_token(secret, task).encode()):
            return text("send AWS_CONTAINER_AUTHORIZATION_TOKEN as Authorization", HTTPStatus.FORBIDDEN)
        session = Session(local.role, self._agent.cluster, task, int(self._agent.wall()) + SESSION_S)
        told = {
            "AccessKeyId": session.access_key,
            "SecretAccessKey": session.secret(secret),
            "Token": session.token,
            "Expiration": f"{datetime.datetime.fromtimestamp(session.expires_s, datetime.UTC):%FT%TZ}",
        }
        return json_reply(told)

    async def on_network(self, local: LocalTask, container: str, network: Path) -> None:
        """Listen in the network namespace of a container, if its task has a role."""
        if not local.role:
            return
        try:
            made = await trio.to_thread.run_sync(_listen_in, network, self._port)
        except FileNotFoundError:
            return  # it has ended already
        except OSError as error:
            self._log.warning("task.credentials_unreachable", task=local.id, reason=str(error))
            return
        if made is not None:
            self._close(local.id, container)
            scope = self._inside[local.id, container] = trio.CancelScope()
            self.context.nursery.start_soon(self._serve_at, made, scope)

    async def _serve_at(self, made: socket.socket, scope: trio.CancelScope) -> None:
        with made, scope:
            listener = trio.SocketListener(trio.socket.from_stdlib_socket(made))
            await self._server.serve([listener])

    def on_not_running(self, task: str, container: str) -> None:
        self._close(task, container)

    def _close(self, task: str, container: str) -> None:
        if (scope := self._inside.pop((task, container), None)) is not None:
            scope.cancel()

    async def while_running(self, task: str, container: str, state: ContainerState) -> None:
        """Serve in the network of a running container until cancelled: a socket keeps its network alive."""
        local = self._agent.local.get(task)
        if local is None or not local.role or not state.runtime_id:
            return
        try:
            if (task, container) not in self._inside:
                pid = state.runtime_id
                if self.context.engine is not None and not local.is_process:
                    found = await self.context.engine.inspect(state.runtime_id)
                    pid = found["State"]["Pid"] if found else "0"
                await self.on_network(local, container, Path(f"/proc/{pid}/ns/net"))
            await trio.sleep_forever()
        except DockerError as error:
            self._log.warning("task.credentials_unreachable", task=task, reason=str(error))
        finally:
            self._close(task, container)


def _listen_in(network: Path, port: int) -> socket.socket | None:
    """Return a socket on the loopback of a network namespace; None: that is our own. Raises ``OSError``."""

    def listen() -> socket.socket:
        with network.open("rb") as namespace:
            join_network(namespace.fileno())
        return socket.create_server((HOST, port), reuse_port=True)  # a task's containers may share a network

    if network.samefile("/proc/self/ns/net"):
        return None
    with ThreadPoolExecutor(1) as thread:  # one that ends here: it stays in that network
        return thread.submit(listen).result()
