"""Messages that are stored in parts, and the encryption of what rules send."""

import json
from unittest.mock import AsyncMock

import pytest
import trio

from cluster.access.policy import Roles
from cluster.messages import offers
from cluster.messages.records import MESSAGE_BYTES_MAX, SQS, UPLOAD_S_MAX, Envelope, Message
from journal.client import OfferRejected
from journal.errors import VaultClosed
from journal.limits import Limits
from journal.offers import prefix_range
from journal.security.identity import identity
from journal.security.policy import Caller
from schedulers.main import controllers
from synod.api.core.queues import SWEPT_AT_ONCE
from synod.api.core.quotas import Usage
from synod.api.events.dispatcher import Dispatcher
from synod.api.sqs import bodies
from synod.api.sqs.upkeep import SWEEP_S
from tests.api.virtual import Client, Failed
from tests.support.api import schedules
from tests.support.api.schedules import new_queue, to_queue
from tests.support.api.served import served
from tests.support.controllers import run_controllers

pytestmark = pytest.mark.slow

LARGEST = "".join(f"hunter2é{number:07}" for number in range(MESSAGE_BYTES_MAX // 16))
LARGE = {"MaximumMessageSize": str(MESSAGE_BYTES_MAX)}


async def has_plaintext(app):
    return any(b"hunter2" in at.value for _, at in (await app.api.journal.scan(*prefix_range(SQS))).items)


def redrive(name):
    return json.dumps({"deadLetterTargetArn": f"{schedules.SQS}:{name}", "maxReceiveCount": 1})


@pytest.mark.parametrize("encrypted", [False, True])
async def test_the_largest_message_arrives_moves_and_leaves_nothing(
    tmp_path, autojump_clock, monkeypatch, encrypted
):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        dead = await new_queue(app, "dead")
        work = await new_queue(
            app, "work", **LARGE, RedrivePolicy=redrive("dead"), SqsManagedSseEnabled=str(encrypted)
        )
        await work.send(LARGEST)
        for queue in (work, dead):
            assert await has_plaintext(app) is not encrypted
            (message,) = await queue.receive(VisibilityTimeout=0)
            assert message["Body"] == LARGEST
            assert await work.bodies() == []
        await dead.delete(message)
        assert set(await dead.kinds()) == {"queue", "size"}


async def test_the_largest_batch_arrives_once_and_in_order(tmp_path, autojump_clock, monkeypatch):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        queue = await new_queue(app, "q.fifo", FifoQueue="true", ContentBasedDeduplication="true")
        texts = [digit * (MESSAGE_BYTES_MAX // 4) for digit in "01234"]
        entries = [{"Id": text[0], "MessageBody": text, "MessageGroupId": "g"} for text in texts]
        with pytest.raises(Failed, match="BatchRequestTooLong"):
            await queue("SendMessageBatch", Entries=entries)
        for _ in range(2):
            await queue("SendMessageBatch", Entries=entries[:4])
            assert await queue.bodies(ReceiveRequestAttemptId="a") == texts[:4]
        assert (await queue.kinds()).count("upload") == 1


async def test_an_upload_is_either_sent_or_swept(tmp_path, autojump_clock, monkeypatch):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        queue, replica, journal = await new_queue(app, "q", **LARGE), app.api.queues, app.api.journal
        record, _ = replica.by_name["q"]
        sent = await bodies.prepare(app.api, record, [Message(id="sent", body=LARGEST)])
        assert await queue.bodies() == []
        assert not list(replica.abandoned(app.api.wall()))
        [(_, sweep)] = replica.abandoned(app.api.wall() + UPLOAD_S_MAX + 1)
        await journal.offer(sent)
        late = await bodies.prepare(app.api, record, [Message(id="late", body=LARGEST)])
        await trio.sleep(UPLOAD_S_MAX + SWEEP_S + 1)
        for offer in (sweep, late):
            with pytest.raises(OfferRejected):
                await journal.offer(offer)
        assert await queue.bodies() == [LARGEST]
        await queue("DeleteQueue")
        await trio.sleep(SWEEP_S + 1)
        assert await queue.kinds() == []


async def test_nothing_is_uploaded_to_a_full_queue(tmp_path, autojump_clock, monkeypatch):
    monkeypatch.setattr("synod.api.core.queues.QUEUE_MAX", Usage(10, MESSAGE_BYTES_MAX))
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        await (await new_queue(app, "dead")).send("in the way")
        work = await new_queue(app, "work", **LARGE, RedrivePolicy=redrive("dead"))
        with pytest.raises(Failed, match="OverLimit"):
            await work.send(LARGEST, LARGEST)
        for _ in range(2):
            assert await work.bodies(VisibilityTimeout=0) == [LARGEST]
        assert (await work.kinds()).count("upload") == 1


def test_a_sweep_of_large_messages_fits_an_offer():
    stored = offers.Stored("m", Envelope(size=1, sent_at=0.0, visible_at=0.0, upload="u"), 1, 1)
    offer = offers.discard("store", [stored] * SWEPT_AT_ONCE)
    assert len(offer.mutations) + len(offer.expect) < Limits().offer_operations_max
    assert Limits().offer_replaced_bytes_max > SWEPT_AT_ONCE * MESSAGE_BYTES_MAX


async def test_a_rule_encrypts(tmp_path, autojump_clock, monkeypatch):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        queue, events = await new_queue(app, "q", SqsManagedSseEnabled="true"), Client(app, "events")
        await events("PutRule", Name="r", EventPattern='{"source": ["hunter2"]}')
        await events("PutTargets", Rule="r", Targets=[{"Id": "t", "Arn": f"{schedules.SQS}:q"}])
        await events("PutEvents", Entries=[{"Source": "hunter2", "DetailType": "t", "Detail": "{}"}])
        with trio.move_on_after(2):
            await Dispatcher(app.api).run()
        (body,) = await queue.bodies()
        assert "hunter2" in body and not await has_plaintext(app)


@pytest.mark.parametrize("target", ["q", "gone"], ids=["message", "dead letter"])
async def test_a_schedule_encrypts_and_waits_until_it_can(tmp_path, autojump_clock, monkeypatch, target):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _), trio.open_nursery() as nursery:
        queue, gone = await new_queue(app, "q", SqsManagedSseEnabled="true"), await new_queue(app, "gone")
        params = to_queue(target, Input="hunter2", DeadLetterConfig={"Arn": f"{schedules.SQS}:q"})
        await Client(app, "scheduler")("CreateSchedule", **params, StartDate=app.api.wall() + 5)
        await gone("DeleteQueue")
        with monkeypatch.context() as without_key:
            without_key.setattr(app.api.journal, "seal", AsyncMock(side_effect=VaultClosed("no key")))
            nursery.start_soon(run_controllers, app.api.journal, controllers(["schedule"]))
            assert await queue.bodies(WaitTimeSeconds=10) == []
        assert await queue.bodies(WaitTimeSeconds=20) == ["hunter2"]
        assert not await has_plaintext(app)
        nursery.cancel_scope.cancel()


def test_a_scheduler_may_encrypt_but_not_decrypt():
    scheduler = Caller(identity("c", "scheduler", "s"))
    assert not Roles().may_call(scheduler, "Vault/Seal")
    assert Roles().may_call(scheduler, "Vault/Open")
