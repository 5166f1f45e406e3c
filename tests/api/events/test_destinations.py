"""Connections and API destinations. Requests go to a receiver on loopback."""

import json
from functools import partial

import pytest
import trio

from cluster.records.events import Endpoint, Webhook, webhook_key
from journal.offers import prefix_range
from synod.api.events import receivers, sealed
from synod.api.events.dispatcher import Dispatcher
from synod.api.events.retries import Undelivered
from tests.api.events.receiver import receiver
from tests.api.virtual import Client, Failed, call_with
from tests.support.api.served import served

BASIC = {"BasicAuthParameters": {"Username": "ann", "Password": "hunter2"}}
URL = "https://hook.invalid/hunter2"


def api_key(name="X-Key", value="hunter2"):
    parameters = {"ApiKeyAuthParameters": {"ApiKeyName": name, "ApiKeyValue": value}}
    return {"AuthorizationType": "API_KEY", "AuthParameters": parameters}


async def create(events, url=URL):
    connection = (await events("CreateConnection", Name="c", **api_key()))["ConnectionArn"]
    created = await events(
        "CreateApiDestination", Name="d", ConnectionArn=connection, InvocationEndpoint=url, HttpMethod="PUT"
    )
    return created["ApiDestinationArn"]


async def test_requests_carry_the_credentials_to_a_url_that_an_operator_allows(tmp_path, monkeypatch):
    with receiver() as (port, requests):
        async with served(tmp_path, monkeypatch, with_task=False) as (app, _), trio.open_nursery() as nursery:
            events, origin = Client(app, "events"), f"http://127.0.0.1:{port}"
            endpoint = Endpoint(url=f"{origin}/in", signing_key=b"k").pack()
            webhook = Webhook(origin=origin, endpoint=endpoint, sealed=False, networks=("127.0.0.1/32",))
            await app.api.journal.put(webhook_key("w"), webhook.pack())
            arn = await create(events, f"{origin}/in")
            await events("PutRule", Name="r", EventPattern='{"source": ["s"]}')
            await events("PutTargets", Rule="r", Targets=[{"Id": "t", "Arn": arn}])
            nursery.start_soon(Dispatcher(app.api).run)
            for header, value in (("x-key", "hunter2"), ("authorization", "Basic YW5uOmh1bnRlcjI=")):
                await events("PutEvents", Entries=[{"Source": "s", "DetailType": "t", "Detail": '{"n": 1}'}])
                path, headers, body = await trio.to_thread.run_sync(partial(requests.get, timeout=60))
                assert (path, headers["method"], headers[header]) == ("/in", "PUT", value)
                assert json.loads(body)["detail"] == {"n": 1} and "webhook-signature" not in headers
                await events("UpdateConnection", Name="c", AuthorizationType="BASIC", AuthParameters=BASIC)
                await events("UpdateConnection", Name="c", Description="keeps the password")

            for url, why in (
                (f"{origin}/other", "not HTTPS"),
                (f"https://127.0.0.1:{port}/in", "is private"),
            ):
                with pytest.raises(Failed, match=why):
                    await events("UpdateApiDestination", Name="d", InvocationEndpoint=url)
            with pytest.raises(Failed, match="only an operator"):
                await events("DeleteApiDestination", Name="w")
            await app.api.journal.delete(webhook_key("w"))
            with pytest.raises(Undelivered, match="needs a webhook"):
                await receivers.find(app.api, arn.partition("/")[2])
            nursery.cancel_scope.cancel()


async def test_secrets_are_encrypted_and_for_administrators(tmp_path, autojump_clock, monkeypatch):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        await create(events := Client(app, "events"))
        assert (await events("DescribeApiDestination", Name="d"))["InvocationEndpoint"] == URL
        seen = [
            (await app.api.journal.scan(*prefix_range(b"events/"))).items,
            await events("DescribeConnection", Name="c"),
        ]
        call_with(monkeypatch, {"Statement": {"Effect": "Allow", "Action": "events:*", "Resource": "*"}})
        seen += [await events("DescribeApiDestination", Name="d"), await events("ListApiDestinations")]
        assert "hunter2" not in str(seen)
        with pytest.raises(Failed, match="not authorized"):
            await events("UpdateApiDestination", Name="d", InvocationEndpoint=URL)


async def test_an_arn_never_means_a_later_namesake(tmp_path, autojump_clock, monkeypatch):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        arn = await create(events := Client(app, "events"))
        await events("DeleteConnection", Name="c")
        await events("CreateConnection", Name="c", **api_key())
        assert (await events("DescribeApiDestination", Name="d"))["ApiDestinationState"] == "INACTIVE"
        with pytest.raises(Undelivered, match="connection c/"):
            await receivers.find(app.api, arn.partition("/")[2])
        await events("DeleteConnection", Name="c")
        await events("DeleteApiDestination", Name="d")
        assert not (await app.api.journal.scan(*prefix_range(b"events/"))).items
        await create(events)
        with pytest.raises(Undelivered, match="API destination d/"):
            await receivers.find(app.api, arn.partition("/")[2])
        await events("PutRule", Name="r", EventPattern='{"source": ["s"]}')
        assert (await events("PutTargets", Rule="r", Targets=[{"Id": "t", "Arn": arn}]))["FailedEntries"]


async def test_refusals_name_the_place_and_no_secret(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr(sealed, "RECORDS_MAX", 1)
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        await create(events := Client(app, "events"))
        for operation, name, params, why in [
            ("CreateConnection", "c", api_key(), "already exists"),
            ("CreateConnection", "e", api_key(), "at most 1"),
            ("CreateConnection", "e/f", api_key(), "Name"),
            ("UpdateConnection", "e", {}, "does not exist"),
            ("UpdateConnection", "c", api_key("Host"), "ApiKeyName"),
            ("UpdateConnection", "c", api_key(value="hunter2\r\n"), "ApiKeyValue"),
            ("UpdateConnection", "c", {"AuthorizationType": "BASIC"}, "Username"),
            ("UpdateConnection", "c", {"AuthorizationType": "OAUTH_CLIENT_CREDENTIALS"}, "expected BASIC"),
            ("UpdateConnection", "c", {"AuthParameters": BASIC}, "takes only ApiKeyAuthParameters"),
            ("UpdateApiDestination", "d", {"HttpMethod": "GET"}, "HttpMethod GET"),
            ("UpdateApiDestination", "d", {"InvocationRateLimitPerSecond": 301}, "at most 300"),
            ("UpdateApiDestination", "d", {"InvocationEndpoint": "hunter2"}, "expected a URL"),
            ("UpdateApiDestination", "d", {"InvocationEndpoint": f"{URL} x"}, "InvocationEndpoint"),
            ("UpdateApiDestination", "d", {"InvocationRateLimitPerSecond": 0}, "0 is less than 1"),
        ]:
            with pytest.raises(Failed, match=why) as raised:
                await events(operation, Name=name, **params)
            assert "hunter2" not in str(raised.value)


async def test_all_targets_of_a_destination_share_its_rate(autojump_clock):
    pace, started = receivers.Pace(None), []

    async def request(name):
        await pace.wait(name, 0.5)
        started.append((name, trio.current_time()))

    async with trio.open_nursery() as nursery:
        for name in "aaab":
            nursery.start_soon(request, name)
    assert sorted(started) == [("a", 0.0), ("a", 0.5), ("a", 1.0), ("b", 0.0)]
