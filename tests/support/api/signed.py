"""Signed requests, and an application with users and nothing behind it."""

import base64
import json
import os
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import botocore.auth
import trio
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from journal.errors import Unavailable
from journal.http import Reply, Request
from journal.program.logs import get_logger
from journal.security.policy import Caller
from journal.types import Revision
from journal.util.loopback import is_loopback
from journal.versions import Record
from synod.api.auth.audit import ApiAudit
from synod.api.auth.gate import Auth, Gate
from synod.api.auth.limits import Shares
from synod.api.auth.policy.principals import AccessKey, Attached, User, secret_key, user_key
from synod.api.auth.users import Users
from synod.api.core.app import App
from synod.server.services import BUILTIN
from tests.support.api.app import TARGET, app_of

KEY, SECRET = "AKIAIOSFODNN7EXAMPLE", "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
NOW = datetime(2026, 3, 1, 12, tzinfo=UTC).timestamp()
ELSEWHERE, HERE = "203.0.113.7:5000", "127.0.0.1:5000"


class Copy:
    """A replica that a test fills."""

    def __init__(self) -> None:
        self.records: dict[bytes, Record] = {}
        self.coming: dict[bytes, Record] = {}
        self.tell: Callable[[bytes, Record | None], None] = lambda key, record: None

    def scan(self) -> Iterator[tuple[bytes, Record]]:
        return iter(self.records.items())

    def get(self, key: bytes) -> Record | None:
        return self.records.get(key)

    def subscribe(self, listener: Callable[[bytes, Record | None], None]) -> None:
        self.tell = listener

    async def wait_for(self, revision: int) -> None:
        await trio.lowlevel.checkpoint()
        for key, record in self.coming.items():
            self.put(key, record)
        self.coming = {}

    def put(self, key: bytes, record: Record | None) -> None:
        if record is None:
            del self.records[key]
        else:
            self.records[key] = record
        self.tell(key, record)


def record(value: bytes, revision: int = 1) -> Record:
    return Record(Revision(revision), Revision(revision), 1, 0, value)


def of_user(name: str, policy: Attached, key: str = KEY, secret: str = SECRET) -> dict[bytes, Record]:
    user = User(policies=(policy,), keys=(AccessKey(id=key),))
    sealed = f"{secret_key(name, key).decode()} {secret}".encode()
    return {user_key(name): record(user.pack()), secret_key(name, key): record(sealed)}


async def unseal(name: bytes, sealed: bytes) -> bytes:
    await trio.lowlevel.checkpoint()
    start, _, secret = sealed.partition(b" ")
    if start != name:
        raise Unavailable("no vault")
    return secret


class World:
    """An application, its users, and a clock."""

    def __init__(
        self,
        mode: Auth = Auth.REQUIRE,
        shares: Shares | None = None,
        audit: Path | None = None,
        journal: Any = None,
    ) -> None:
        self.copy = Copy()
        self.copy.records = of_user("ci", Attached(name="team", clusters=("web",)))
        self.now = NOW
        users = Users(self.copy, unseal, BUILTIN, get_logger())  # type: ignore[arg-type]
        self.gate = Gate(
            mode,
            None if mode is Auth.OFF else users,
            shares or Shares(50, 500, 64),
            lambda: self.now,
            journal,
        )
        self.seen: list[str] = []

        async def answer(call: Any) -> Mapping[str, Any]:
            self.seen.append(call.principal)
            return {}

        names = ("ListClusters", "DescribeClusters", "DeleteCluster", "CreateCluster")
        app = app_of(dict.fromkeys(names, answer), allow_reset=True)
        nothing: Any = SimpleNamespace()
        self.app = App(
            replace(app.api, journal=nothing),
            app.services,
            self.gate,
            ApiAudit(audit, BUILTIN.secret_reads, BUILTIN.sessions),
        )

    async def ask(self, request: Request) -> str:
        """Return "" for a good answer, else the error's name and text."""
        answer = await self.app.respond(request)
        return "" if answer.status == 200 else said(answer)


def said(answer: Reply) -> str:
    text = answer.body.decode()
    if answer.content_type == "text/xml":
        found = re.search("<Code>(.*)</Code><Message>(.*)</Message>", text)
        assert found is not None, text
        return f"{answer.status} {found[1]}: {found[2]}"
    error = json.loads(text)
    return f"{answer.status} {error['__type']}: {error['message']}"


def basic(key: str = KEY, secret: str = SECRET) -> dict[str, str]:
    return {"authorization": f"Basic {base64.b64encode(f'{key}:{secret}'.encode()).decode()}"}


def signed(
    operation: str = "ListClusters",
    body: bytes = b"{}",
    *,
    key: str = KEY,
    secret: str = SECRET,
    token: str | None = None,
    at: float = NOW,
    service: str = "ecs",
    address: str = ELSEWHERE,
    path: str = "/",
    more: Mapping[str, str] | None = None,
) -> Request:
    """Return a request as botocore signs it."""
    headers = {"X-Amz-Target": f"{TARGET}.{operation}", "Content-Type": "application/x-amz-json-1.1"}
    if operation == "GetCallerIdentity":
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        body = b"Action=GetCallerIdentity&Version=2011-06-15"
    asked = AWSRequest("POST", f"http://api.example:8400{path}", {**headers, **(more or {})}, body)
    moment = datetime.fromtimestamp(at, UTC)
    with mock.patch.object(botocore.auth, "get_current_datetime", lambda *_a, **_k: moment):
        botocore.auth.SigV4Auth(Credentials(key, secret, token), service, "eu-west-1").add_auth(asked)
    sent = {name.lower(): value for name, value in asked.headers.items()} | {"host": "api.example:8400"}
    return Request("POST", path, "", sent, body, caller_at(address))


def caller_at(address: str) -> Caller:
    """Return an anonymous caller; on loopback, it is this process's user."""
    return Caller(address=address, uid=os.geteuid() if is_loopback(address) else None)
