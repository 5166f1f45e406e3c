"""Who is heard at the API: requests that botocore signed, on an application with nothing behind it."""

import hashlib
import json
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from cluster import keys
from cluster.records import ContainerDefinition, Task, TaskDefinition
from cluster.secrets.task_keys import RELAYED, USERS, Session, role_secret_key
from journal.http import Reply, Request
from journal.security.identity import identity
from journal.security.policy import Caller
from journal.security.records import pack_revoked, revoked_key
from journal.types import Revision
from synod.api.auth.gate import Auth
from synod.api.auth.limits import Shares
from synod.api.auth.policy.needs import Need
from synod.api.auth.policy.principals import KEY_PREFIX, Attached, User, secret_key, user_key
from synod.api.aws import signature
from synod.api.core.routes import Route, Visit
from tests.support.api.app import TARGET
from tests.support.api.signed import (
    ELSEWHERE,
    HERE,
    KEY,
    NOW,
    SECRET,
    World,
    caller_at,
    of_user,
    record,
    signed,
)


async def test_a_user_is_heard_and_known() -> None:
    world = World()
    assert await world.ask(signed()) == ""
    assert world.seen == ["arn:aws:iam::123456789012:user/ci"]
    answer = await world.app.respond(signed("GetCallerIdentity", service="sts"))
    assert b"<Arn>arn:aws:iam::123456789012:user/ci</Arn>" in answer.body
    assert answer.headers["date"] == "Thu, 01 Jan 1970 00:00:05 GMT"


@pytest.mark.parametrize("is_planted", [False, True])
async def test_no_stranger_reaches_a_handler(is_planted):
    """The planted bug: callers on the API's own machine need no key."""
    world = World(Auth.LOCAL if is_planted else Auth.REQUIRE)
    for address in (HERE, ELSEWHERE):
        request = signed(address=address, secret="guessed")
        await world.ask(request)
        await world.ask(replace(request, headers={"x-amz-target": request.headers["x-amz-target"]}))
    assert bool(world.seen) == is_planted


MISMATCH = "The request signature we calculated does not match the signature you provided."


async def test_each_fault_has_awss_own_error_in_the_form_of_its_service() -> None:
    world = World()

    async def both(json_error: str, xml_error: str, **options: Any) -> None:
        assert (await world.ask(signed(**options))).startswith(json_error)
        options.setdefault("service", "sts")
        assert (await world.ask(signed("GetCallerIdentity", **options))).startswith(xml_error)

    await both(
        f"400 InvalidSignatureException: {MISMATCH}", f"403 SignatureDoesNotMatch: {MISMATCH}", secret="x"
    )
    invalid = "The security token included in the request is invalid."
    await both(
        f"400 UnrecognizedClientException: {invalid}",
        f"403 InvalidClientTokenId: {invalid}",
        key="AKIANOBODY",
    )
    early, late = "Signature not yet current: 2026", "Signature expired: 2026"
    await both(f"400 InvalidSignatureException: {early}", f"403 SignatureDoesNotMatch: {early}", at=NOW + 360)
    await both(f"400 InvalidSignatureException: {late}", f"403 SignatureDoesNotMatch: {late}", at=NOW - 360)
    scope = "400 InvalidSignatureException: Credential should be scoped to correct service: 'ecs'"
    assert (await world.ask(signed(service="logs"))).startswith(scope)
    changed = replace(signed("DeleteCluster", b'{"cluster":"web"}'), body=b'{"cluster":"db"}')
    assert (await world.ask(changed)).startswith(f"400 InvalidSignatureException: {MISMATCH}")
    unsigned = signed()
    bare = {name: value for name, value in unsigned.headers.items() if name != "authorization"}
    assert (
        await world.ask(replace(unsigned, headers=bare))
        == "400 MissingAuthenticationTokenException: Missing Authentication Token"
    )
    assert world.seen == []


async def test_what_one_may_not_do_is_denied_before_it_is_done() -> None:
    world = World()
    user = "User: arn:aws:iam::123456789012:user/ci is not authorized to perform: "
    assert await world.ask(signed("DeleteCluster", b'{"cluster":"db"}')) == (
        f"400 AccessDeniedException: {user}ecs:DeleteCluster on resource: "
        "arn:aws:ecs:eu-west-1:123456789012:cluster/db because no identity-based policy allows the "
        "ecs:DeleteCluster action. Team web owns only the cluster web: use that, "
        "or ask an operator for access to db"
    )
    assert "cluster/db" in await world.ask(signed("DescribeClusters", b'{"clusters":["web","db"]}'))
    assert "synod:Reset" in await world.ask(signed(path="/_synod/reset"))
    assert world.seen == []
    assert await world.ask(signed("DeleteCluster", b'{"cluster":"web"}')) == ""


async def test_a_task_has_the_rights_of_its_role_until_it_has_stopped() -> None:
    world = World()
    world.copy.put(user_key("deploy"), record(User(policies=(Attached(name="admin"),), is_role=True).pack()))
    world.copy.put(role_secret_key("deploy"), record(role_secret_key("deploy") + b" sealed"))
    container = ContainerDefinition(name="main", image="a", memory=64)
    role = "arn:aws:iam::123456789012:role/deploy"
    definition = TaskDefinition(
        family="f", revision=1, container_definitions=(container,), task_role_arn=role
    )
    there = (
        (keys.task_definition("f:1"), definition.pack()),
        (keys.task("web", "i", "t"), Task(task_definition="f:1", cpu=0, memory=64).pack()),
    )
    state = world.app.api.live.state
    state.load([(key, value, Revision(1)) for key, value in there], Revision(1))

    session = Session("deploy", "web", "t", int(NOW) + 60)
    key: Any = {"key": session.access_key, "secret": session.secret(b"sealed"), "token": session.token}
    assert await world.ask(signed(**key)) == ""
    assert world.seen == ["arn:aws:sts::123456789012:assumed-role/deploy/t"]
    longer = session._replace(expires_s=int(NOW) + 9_999)
    invalid = "400 UnrecognizedClientException: The security token included in the request is invalid."
    assert await world.ask(signed(**{**key, "token": longer.token})) == invalid
    assert "does not match" in await world.ask(
        signed(**{**key, "token": longer.token, "key": longer.access_key})
    )
    other = session._replace(role="ci")
    other_key: Any = {"key": other.access_key, "secret": other.secret(b"sealed"), "token": other.token}
    assert await world.ask(signed(**other_key)) == invalid
    assert await world.ask(signed(token="x")) == invalid
    world.now += 61
    expired = "The security token included in the request is expired"
    assert await world.ask(signed(**key, at=world.now)) == f"400 ExpiredTokenException: {expired}"
    about = signed("GetCallerIdentity", service="sts", **key)
    assert await world.ask(about) == f"403 ExpiredToken: {expired}"
    world.now = NOW
    state.load([(key, value, Revision(2)) for key, value in there[:1]], Revision(2))
    assert await world.ask(signed(**key)) == invalid


@pytest.mark.parametrize("mode", Auth)
async def test_a_relayed_request_is_a_tasks_or_nobodys(mode: Auth) -> None:
    world, token = World(mode), Session("deploy", "web", "t", int(NOW) + 60).token
    for key in ({}, {"key": "any"}, {"key": "any", "token": "any"}, {"key": "any", "token": token}):
        request = signed(address=HERE, more={"forwarded": RELAYED}, **key)
        unsigned = {name: value for name, value in request.headers.items() if name != "authorization"}
        for each in (request, replace(request, headers=unsigned)):
            assert (await world.ask(each)).startswith("40")
    assert world.seen == []


async def test_refusals_are_in_the_audit_and_secrets_are_not(tmp_path: Path) -> None:
    world = World(audit=tmp_path / "audit.log")
    await world.ask(signed("DeleteCluster", b'{"cluster":"db"}'))
    await world.ask(signed(secret="wrong"))
    assert await world.ask(signed()) == ""
    text = (tmp_path / "audit.log").read_text()
    login, denied, wrong = map(json.loads, text.splitlines())
    assert (login["event"], login["who"], login["key"]) == ("login", "ci", KEY)
    assert (denied["what"], denied["key"], denied["from"]) == ("ecs:DeleteCluster", KEY, ELSEWHERE)
    assert "user/ci is not authorized" in denied["why"] and "InvalidSignatureException" in wrong["why"]
    assert (denied["who"], wrong["who"]) == ("ci", "(anonymous)")
    assert SECRET not in text


async def test_a_presigned_request_tells_and_changes_nothing() -> None:
    world = World()
    for operation, why in (("ListClusters", ""), ("DeleteCluster", "Presigned requests can only read")):
        sent = {"host": "api.example:8400", "x-amz-target": f"{TARGET}.{operation}"}
        query = (
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Date=20260301T120000Z&X-Amz-Expires=3600"
            f"&X-Amz-Credential={KEY}/20260301/eu-west-1/ecs/aws4_request"
            "&X-Amz-SignedHeaders=host%3Bx-amz-target&X-Amz-Signature="
        )
        body = b'{"cluster":"web"}' if why else b"{}"
        asked = Request("POST", "/", f"{query}none", sent, body)
        about = signature.read(asked)
        assert about is not None
        text = signature.canonical_request(about, asked, hashlib.sha256(body).hexdigest())
        value = signature.sign(about, SECRET, signature.string_to_sign(about, text))
        world.now = NOW + 3_000
        answer = await world.ask(replace(asked, query_string=query + value))
        assert answer == why or (why and why in answer)


async def test_keys_come_and_go_with_the_journal() -> None:
    world = World()
    world.copy.coming = of_user(
        "ann", Attached(name="admin"), "AKIANEW", "new"
    )  # the tail is a little behind
    assert await world.ask(signed(key="AKIANEW", secret="new")) == ""
    world.copy.put(secret_key("ann", "AKIANEW"), record(secret_key("ann", "AKIANEW") + b" newer", 2))
    assert "does not match" in await world.ask(signed(key="AKIANEW", secret="new"))
    assert await world.ask(signed(key="AKIANEW", secret="newer")) == ""
    world.copy.put(user_key("ann"), None)
    assert "UnrecognizedClientException" in await world.ask(signed(key="AKIANEW", secret="newer"))
    world.copy.put(user_key("ci"), record(User(policies=(Attached(name="gone"),)).pack()))
    assert "UnrecognizedClientException" in await world.ask(signed())
    world.copy.put(USERS + b"bad", record(b"no record"))


async def test_a_secret_that_no_vault_opens_is_a_fault_to_try_again() -> None:
    world = World()
    world.copy.put(secret_key("ci", KEY), record(b"x y", 3))
    assert (await world.ask(signed())).startswith("500 ServerException: The access key's secret cannot be")


async def test_local_needs_no_key_only_from_the_owner() -> None:
    world = World(Auth.LOCAL)
    assert await world.ask(signed(key="any", secret="any", address=HERE)) == ""
    bare = Request("POST", "/", "", {"x-amz-target": f"{TARGET}.ListClusters"}, b"", caller_at(HERE))
    assert await world.ask(bare) == ""
    assert world.seen == ["arn:aws:iam::123456789012:root"] * 2
    assert "does not match" in await world.ask(signed(secret="any", address=HERE))
    assert "UnrecognizedClientException" in await world.ask(signed(key="any", secret="any"))
    for uid, reason in (4_242, "not uid 4242"), (None, "the kernel does not know"):
        stranger = Caller(address=HERE, uid=uid)
        assert reason in await world.ask(replace(bare, caller=stranger))
        assert reason in await world.ask(replace(signed(key="any", secret="any"), caller=stranger))
        assert await world.ask(replace(signed(more={"x-amz-meta": reason}), caller=stranger)) == ""


async def test_one_caller_does_not_starve_the_others() -> None:
    world = World(shares=Shares(per_s=10, burst=20, inflight_max=64))
    for key, there in of_user("ann", Attached(name="admin"), "AKIAANN", "ann").items():
        world.copy.put(key, there)
    answers = [await world.ask(signed()) for _ in range(25)]
    assert answers == [""] * 20 + ["400 ThrottlingException: Rate exceeded"] * 5
    assert await world.ask(signed(key="AKIAANN", secret="ann")) == ""
    world.now += 1
    assert [await world.ask(signed()) for _ in range(11)].count("") == 10


def test_a_share_of_what_is_served_at_once() -> None:
    shares = Shares(per_s=10, burst=20, inflight_max=2)
    assert [shares.enter(name, 0.0) for name in ("a", "a", "a", "b")] == [True, True, False, True]
    shares.leave("a")
    assert shares.enter("a", 0.0)


def test_the_gate_knows_the_teams_of_its_users() -> None:
    world = World()
    assert [world.gate.teams.owner(name) for name in ("web-jobs", "shop-jobs")] == ["web", ""]
    for key, there in of_user("ci", Attached(name="team", clusters=("shop",))).items():
        world.copy.put(key, there)
    assert [world.gate.teams.owner(name) for name in ("web-jobs", "shop-jobs")] == ["", "shop"]


def keyless(method: str = "POST", caller: Caller | None = None, **headers: str) -> Request:
    sent = {"host": "127.0.0.1:8400"} | {name.replace("_", "-"): value for name, value in headers.items()}
    return Request(method, "/", "Action=GetCallerIdentity", sent, b"", caller or caller_at(HERE))


@pytest.mark.parametrize("mode", [Auth.OFF, Auth.ALLOW, Auth.LOCAL])
async def test_a_page_of_another_site_cannot_use_what_is_open_to_this_machine(mode: Auth) -> None:
    world = World(mode)
    for foreign in (
        keyless(origin="https://site.example"),
        keyless(origin="null"),
        keyless(origin="http://127.0.0.1:3000"),
        keyless("GET", sec_fetch_site="cross-site"),
        keyless("GET", sec_fetch_site="same-site"),
        keyless(host="rebound.example:8400", origin="http://rebound.example:8400"),
        keyless("GET", host="127.0.0.1.rebound.example"),
    ):
        assert (await world.ask(foreign)).startswith("403 AccessDenied"), foreign
    for own in (
        keyless(origin="http://127.0.0.1:8400", sec_fetch_site="same-origin"),
        keyless("GET", host="localhost:8400", sec_fetch_site="none"),
        keyless("GET", host="[::1]:8400"),
        keyless(host="name-in-etc-hosts:8400"),
    ):
        assert await world.ask(own) == "", own


async def test_neither_a_removed_key_nor_a_proxy_on_this_machine_becomes_root() -> None:
    world = World(Auth.LOCAL)
    assert "UnrecognizedClient" in await world.ask(signed(key=f"{KEY_PREFIX}GONE", address=HERE))
    ended = Session("gone", "web", "t", int(NOW) + 60)
    assert "UnrecognizedClient" in await world.ask(
        signed(key=ended.access_key, token=ended.token, address=HERE)
    )
    assert "MissingAuthenticationToken" in await world.ask(keyless(x_forwarded_for="203.0.113.7"))
    assert await world.ask(signed(key="ASIAOFAWS", token="of-aws", address=HERE)) == ""


async def test_operators_and_readers_are_known_by_their_certificates() -> None:
    world = World()

    def of(role: str) -> Caller:
        return Caller(identity("c", role, "ann"), ELSEWHERE, True, 5)

    change = signed("DeleteCluster", b'{"cluster":"db"}', key="any")
    assert await world.ask(replace(change, caller=of("operator"))) == ""
    assert "user/reader/ann is not authorized" in await world.ask(replace(change, caller=of("reader")))
    for role in ("agent", "scheduler"):
        assert "UnrecognizedClient" in await world.ask(replace(change, caller=of(role)))
    assert "Cross-origin" in await world.ask(keyless(caller=of("operator"), origin="https://site.example"))
    world.copy.put(revoked_key("operator/ann"), record(pack_revoked(6)))
    assert world.gate.is_revoked(of("operator")) and not world.gate.is_revoked(of("reader"))


def need_in(action: str, cluster: str) -> Need:
    arn = f"arn:aws:ecs:us-east-1:123456789012:cluster/{cluster}"
    return Need(action, arn, {"ecs:cluster": arn})


async def test_routes_are_behind_the_gate_and_end_with_the_key() -> None:
    async def pieces() -> AsyncIterator[bytes]:
        while True:
            yield b"more"

    async def respond(visit: Visit) -> Reply:
        visit.require(need_in("ecs:ListTasks", visit.request.path.rpartition("/")[2]))
        return Reply(b"", stream=pieces())

    world = World()
    world.app.routes = [Route("/of/", respond), Route("/of/all/", respond, is_public=True)]
    assert (await world.ask(Request(path="/of/web"))).startswith("403 MissingAuthenticationToken")
    assert (await world.ask(signed(path="/of/db"))).startswith("403 AccessDeniedException")
    assert "(anonymous) is not authorized" in await world.ask(signed(path="/of/all/web"))
    reply: Any = await world.app.respond(signed(path="/of/web"))
    assert await anext(reply.stream) == b"more"
    world.copy.put(user_key("ci"), None)
    assert await anext(reply.stream, None) is None
    await reply.stream.aclose()


async def test_the_audit_names_who_ran_commands_in_a_task_once(tmp_path: Path) -> None:
    async def respond(visit: Visit) -> Reply:
        visit.require(need_in("ecs:ExecuteCommand", "web"))
        return Reply(b"")

    world = World(audit=tmp_path / "audit.log")
    world.app.routes = [Route("/type", respond)]
    assert [await world.ask(signed(path="/type")) for _ in range(2)] == ["", ""]
    entries = map(json.loads, (tmp_path / "audit.log").read_text().splitlines())
    assert [(each["event"], each["who"]) for each in entries] == [("login", "ci"), ("exec", "ci")]
