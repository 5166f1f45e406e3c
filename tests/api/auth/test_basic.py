"""An access key as Basic authentication, on the ports that speak another system's API."""

import base64
import json
import random
from dataclasses import replace

import pytest
import trio

from journal.http import Request, text
from synod.api.auth.basic import read
from synod.api.auth.gate import Auth
from synod.api.auth.limits import Shares
from synod.api.auth.policy.principals import Attached, new_key, user_key
from synod.api.core.ports import Dialect, port
from tests.support.api.signed import ELSEWHERE, HERE, KEY, SECRET, World, basic, caller_at, of_user, signed


async def whoami(visit):
    return text(visit.who.label)


def served(world, **more):
    """Return what asks a port who the caller is."""
    calls = [("GET", "who|ping", whoami), ("POST", "who", whoami)]
    respond = port(world.app, Dialect(name="test", calls=calls, public=["/ping"], **more))

    async def ask(headers, method="GET", address=ELSEWHERE, path="/who"):
        headers = {"host": "localhost:5050", **headers}
        return await respond(Request(method, path, "", headers, caller=caller_at(address)))

    return ask


def outcome(reply):
    assert ("www-authenticate" in reply.headers) == (reply.status == 401)
    return reply.body.decode().strip() if reply.status == 200 else reply.status


OFFERS = (
    basic(),
    basic(KEY, "wrong"),
    basic("AKIASYNODREMOVEDKEY1", SECRET),
    basic("principal", "secret"),
    {"authorization": "Basic !"},
    {},
)


@pytest.mark.parametrize(
    ("mode", "address", "expected"),
    [
        (Auth.REQUIRE, HERE, ["ci", 401, 401, 401, 401, 401]),
        (Auth.LOCAL, ELSEWHERE, ["ci", 401, 401, 401, 401, 401]),
        (Auth.LOCAL, HERE, ["ci", 401, 401, "root", "root", "root"]),
        (Auth.ALLOW, ELSEWHERE, ["ci", 401, 401, "root", "root", "root"]),
        (Auth.OFF, ELSEWHERE, ["root"] * 6),
    ],
)
async def test_who_is_heard_in_each_mode(mode, address, expected):
    ask = served(World(mode, journal=object()))  # which has no methods: a password is no signature to use up
    for method in ("GET", "POST"):
        assert [outcome(await ask(offer, method, address)) for offer in OFFERS] == expected


async def test_only_the_whole_secret_will_do_but_a_line_may_end():
    ask = served(World())
    for secret in ("", SECRET[:-1], SECRET + "x", SECRET.lower(), f"{SECRET}:", "é"):
        assert outcome(await ask(basic(KEY, secret))) == 401
    assert outcome(await ask(basic(f"\ufeff{KEY}\r\n", f"{SECRET}\r\n"))) == "ci"
    assert outcome(await ask({"authorization": basic()["authorization"].replace("Basic", "bASIC ")})) == "ci"


async def test_public_paths_and_probes_need_no_key_and_unknown_paths_do():
    ask = served(World(), not_allowed="No such method.")
    paths = ("/ping", "/livez", "/ping/", "/other")
    assert [(await ask({}, path=path)).status for path in paths] == [200, 200, 401, 401]
    assert [(await ask(basic(), "PUT", path=path)).status for path in ("/who", "/other")] == [405, 404]


async def test_the_aws_endpoint_takes_no_password():
    world, request = World(), signed()
    refused = await world.ask(replace(request, headers={**request.headers, **basic()}))
    assert "Unsupported AWS 'algorithm': Basic" in refused and not world.seen


async def test_a_removed_key_ends_at_once():
    world = World()
    ask = served(world)
    assert outcome(await ask(basic())) == "ci"
    world.copy.put(user_key("ci"), None)
    assert outcome(await ask(basic())) == 401


@pytest.mark.parametrize(
    "browser",
    [
        {"origin": "https://other.example"},
        {"origin": "null"},
        {"origin": "http://localhost:8080"},
        {"sec-fetch-site": "cross-site"},
        {"sec-fetch-site": "same-site"},
    ],
)
async def test_another_site_can_neither_use_a_cached_password_nor_ask_for_one(browser):
    ask = served(World())
    assert [outcome(await ask({**offer, **browser}, "POST")) for offer in OFFERS] == [403] * len(OFFERS)
    own = await ask({**basic(), "origin": "https://localhost:5050", "sec-fetch-site": "same-origin"}, "POST")
    assert outcome(own) == "ci" and own.headers["content-security-policy"].startswith("sandbox;")


async def test_a_user_above_its_rate_is_refused_or_delayed(autojump_clock):
    ask = served(World(shares=Shares(2, 2, 64)))
    assert [outcome(await ask(basic())) for _ in range(3)] == ["ci", "ci", 429]

    ask, ends = served(World(shares=Shares(2, 2, 64)), delay_max_s=1), []

    async def timed():
        ends.append((outcome(await ask(basic())), trio.current_time()))

    async with trio.open_nursery() as nursery:
        for _ in range(5):
            nursery.start_soon(timed)
    assert sorted(ends, key=str) == [("ci", 0), ("ci", 0), ("ci", 0.5), ("ci", 1), (429, 0)]


async def test_the_audit_log_has_logins_and_refusals_and_never_a_secret(tmp_path):
    world, (key, secret) = World(audit=tmp_path / "audit.log"), new_key(random.Random(1))
    for place, record in of_user("tool", Attached(name="admin"), key, secret).items():
        world.copy.put(place, record)
    ask = served(world)
    mistakes = (
        basic(key, f"{secret}x"),
        basic(secret, key),
        basic(key + secret, ""),
        {"authorization": secret},
    )
    assert [outcome(await ask(offer)) for offer in (basic(key, secret), *mistakes)] == ["tool", *[401] * 4]
    logged = (tmp_path / "audit.log").read_text()
    entries = [(entry["event"], entry["key"]) for entry in map(json.loads, logged.splitlines())]
    assert entries == [("login", key), ("refused", key), *[("refused", "")] * 3]
    assert secret not in logged + repr(read(Request(headers=basic(key, secret))))


async def test_no_header_gets_anything_but_401():
    ask, rng = served(World()), random.Random(30)
    for _ in range(300):
        noise = rng.randbytes(rng.randrange(40))
        for value in (noise.decode("latin-1"), base64.b64encode(noise).decode()):
            assert outcome(await ask({"authorization": f"Basic {value}"})) == 401
