"""Queues through two API processes, on virtual time."""

import json
import random
from collections import defaultdict
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest
import trio

from cluster import keys
from cluster.messages import offers
from cluster.messages.backlog import Backlog
from cluster.messages.offers import Stored
from cluster.messages.records import QUEUES, SQS, Envelope, Message
from journal.offers import prefix_range
from synod.api.core.queues import Queues
from synod.api.sqs.upkeep import SWEEP_S
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process, call_with
from tests.harness.sets import in_ci
from tests.support.api.queue import Queue
from tests.support.api.served import served


@pytest.fixture
def queues(tmp_path):
    @asynccontextmanager
    async def through_two(name="q", **attributes):
        async with (
            world(tmp_path) as here,
            api_process(here) as one,
            api_process(here, requests_inflight_max=4) as two,
        ):
            await Client(one, "sqs")("CreateQueue", QueueName=name, Attributes=attributes)
            yield Queue(one, name), Queue(two, name)

    return through_two


def test_no_replica_of_the_clusters_state_follows_queues():
    assert not SQS.startswith(keys.PREFIXES)


async def test_an_api_answers_from_the_copy_of_the_queues_that_it_is_given(tmp_path, autojump_clock):
    async with world(tmp_path) as here, api_process(here) as app, trio.open_nursery() as nursery:
        api = replace(app.api, queues=(given := Queues()))
        assert api.queues is given is not app.api.queues
        nursery.start_soon(api.queues.run, api.journal, api.log)
        await Client(replace(app, api=api), "sqs")("CreateQueue", QueueName="q")
        assert list(given.by_name) == ["q"]
        nursery.cancel_scope.cancel()


async def test_a_message_comes_again_until_it_is_deleted(queues, autojump_clock):
    async with queues(VisibilityTimeout="5") as (one, two):
        await one.send("a")
        (first,) = await two.receive()
        assert await one.bodies(WaitTimeSeconds=4) == []
        (again,) = await one.receive(WaitTimeSeconds=4, AttributeNames=["ApproximateReceiveCount"])
        assert again["Attributes"] == {"ApproximateReceiveCount": "2"}
        with pytest.raises(Failed, match="MessageNotInflight"):
            await two("ChangeMessageVisibility", ReceiptHandle=first["ReceiptHandle"], VisibilityTimeout=0)
        await two("ChangeMessageVisibility", ReceiptHandle=again["ReceiptHandle"], VisibilityTimeout=0)
        (last,) = await one.receive()
        await two.delete(last)
        await one.delete(last)
        assert await one.kinds() == ["queue", "size"]


async def test_the_messages_of_a_queue_whose_record_is_invalid_are_kept(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        async with api_process(here) as app:
            await Client(app, "sqs")("CreateQueue", QueueName="q")
            await Queue(app, "q").send("kept")
        [(key, record)] = (await here.journal.scan(*prefix_range(QUEUES))).items
        await here.journal.put(key, b"\xc1")
        async with api_process(here) as app:
            await trio.sleep(3 * SWEEP_S)
            await here.journal.put(key, record.value)
            assert await Queue(app, "q").bodies() == ["kept"]


async def test_a_new_process_goes_on_where_the_last_one_ended(tmp_path, autojump_clock):
    async with world(tmp_path) as here:
        async with api_process(here) as app:
            await Client(app, "sqs")("CreateQueue", QueueName="q")
            await Queue(app, "q").send(*"abcde")
            await Queue(app, "q").receive(1, VisibilityTimeout=5)
        async with api_process(here) as app:
            assert [await Queue(app, "q").bodies(WaitTimeSeconds=9) for _ in range(2)] == [[*"bcde"], ["a"]]


async def test_a_long_poll_ends_with_a_message_or_after_all_of_its_time(queues, autojump_clock):
    async with queues(ReceiveMessageWaitTimeSeconds="20") as (one, two):
        began, ended = trio.current_time(), []

        async def poll():
            ended.append((await two.bodies(), round(trio.current_time() - began)))

        async with trio.open_nursery() as nursery:
            for _ in range(4):
                nursery.start_soon(poll)
            await trio.sleep(3)
            with pytest.raises(Failed, match="4 long polls"):
                await two.receive()
            await two.send("later", DelaySeconds=4)
            await one.send("now")
        assert ended == [(["now"], 3), (["later"], 7), ([], 20), ([], 20)]


@pytest.mark.parametrize("count", in_ci(1, [36, 90]))
async def test_consumers_that_race_and_fail_handle_each_resources_events_once_and_in_order(
    count, queues, autojump_clock
):
    async with queues(VisibilityTimeout="2") as (one, two):
        rng, handled = random.Random(1), defaultdict(list)

        async def consume(queue):
            while messages := await queue.receive(rng.randint(1, 4), WaitTimeSeconds=5):
                for message in messages:
                    if rng.random() < 0.15:
                        break
                    await trio.sleep(rng.uniform(0, 0.1))
                    handled[int(message["Body"]) % 3].append(int(message["Body"]))
                    await queue.delete(message)

        async with trio.open_nursery() as nursery:
            for queue in (one, two, one, two):
                nursery.start_soon(consume, queue)
            record, _ = one.app.api.queues.by_name["q"]
            for first in range(0, count, 9):  # neither ids nor the sender's clock are in order
                events = [
                    Message(id=f"{rng.random()}", body=f"{n}", group=f"r{n % 3}")
                    for n in range(first, first + 9)
                ]
                await one.app.api.journal.offer(offers.send(record, events, trio.current_time() - first))
        assert handled == {resource: list(range(resource, count, 3)) for resource in range(3)}


@pytest.mark.parametrize("limit", ["QUEUE_MESSAGES_MAX", "QUEUE_BYTES_MAX"])
async def test_a_full_queue_refuses_and_a_delete_makes_room_once(queues, autojump_clock, monkeypatch, limit):
    monkeypatch.setattr(offers, limit, 2)
    async with queues() as (one, two):
        await one.send("a", "b")
        (message,) = await one.receive(1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(one.delete, message)
            nursery.start_soon(two.delete, message)
        await two.send("c")
        with pytest.raises(Failed, match="OverLimit: The queue is full"):
            await two.send("d")
        assert await one.bodies() == ["b", "c"]


@pytest.mark.parametrize("limit", ["TOTAL_MESSAGES_MAX", "TOTAL_BYTES_MAX"])
async def test_all_queues_share_a_limit_and_room_comes_back_once(queues, autojump_clock, monkeypatch, limit):
    monkeypatch.setattr(offers, limit, 2)
    async with queues() as (dead, two):
        policy = {"deadLetterTargetArn": "arn:aws:sqs:us-east-1:123456789012:q", "maxReceiveCount": 1}
        await two.sqs("CreateQueue", QueueName="work", Attributes={"RedrivePolicy": json.dumps(policy)})
        work = Queue(two.app, "work")
        await dead.send("a")
        await work.send("b")
        assert await work.bodies(VisibilityTimeout=0) == ["b"]
        assert await work.bodies() == [], "a dead letter takes no more room"
        with pytest.raises(Failed, match="OverLimit: All queues together"):
            await work.send("c")
        await dead("PurgeQueue")
        await trio.sleep(SWEEP_S + 1)  # both processes sweep
        await work.send("c", "d")
        with pytest.raises(Failed, match="OverLimit: All queues together"):
            await dead.send("e")


async def test_what_is_purged_expired_or_deleted_leaves_the_journal(queues, autojump_clock):
    async with queues(MessageRetentionPeriod="65") as (one, two):
        await one.send("purged")
        await two("PurgeQueue")
        await one.send("expires")
        await trio.sleep(SWEEP_S + 1)
        assert await one.kinds() == ["body", "envelope", "queue", "size"]
        await trio.sleep(35)
        await one.send("stays")
        assert await two.bodies() == ["stays"]
        await two("DeleteQueue")
        with pytest.raises(Failed, match="NonExistentQueue"):
            await one.send("lost")
        await trio.sleep(SWEEP_S)
        assert await one.kinds() == []


async def test_a_fifo_queue_takes_a_message_once_within_its_window(queues, autojump_clock, monkeypatch):
    monkeypatch.setattr("cluster.messages.records.DEDUPLICATION_S", 10)
    async with queues("q.fifo", FifoQueue="true", ContentBasedDeduplication="true") as (one, two):
        answers = []

        async def send(queue):
            answers.extend(await queue.send("a", MessageGroupId="g"))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(send, one)
            nursery.start_soon(send, two)
        assert answers[0] == answers[1]
        await trio.sleep(SWEEP_S + 1)
        assert "sent" not in await one.kinds()
        await one.send("b", "a", "b", MessageGroupId="g")
        (first,) = await one.receive(1)
        assert await two.bodies() == [], "its group waits"
        await one.delete(first)
        assert await two.bodies() == ["b", "a"]


async def test_an_expired_handle_of_a_fifo_queue_is_refused(queues, autojump_clock):
    async with queues("q.fifo", FifoQueue="true", ContentBasedDeduplication="true") as (one, two):
        await one.send("1", "2", MessageGroupId="g")
        (expired,) = await one.receive(1, VisibilityTimeout=1)
        await trio.sleep(2)
        with pytest.raises(Failed, match="receipt handle has expired"):
            await one.delete(expired)
        (held,) = await two.receive(1)
        with pytest.raises(Failed, match="receipt handle has expired"):
            await one.delete(expired)
        assert await one.bodies() == []
        await two.delete(held)
        await two.delete(held)
        assert await one.bodies() == ["2"]


async def test_a_stale_handle_does_not_release_a_group_of_a_standard_queue(queues, autojump_clock):
    async with queues() as (one, two):
        events = [Message(id=body, body=body, group="task") for body in "12"]
        await one.app.api.journal.offer(offers.send(one.app.api.queues.by_name["q"][0], events, 0))
        (stale,) = await one.receive(1, VisibilityTimeout=0)
        assert await two.bodies(1) == ["1"]
        await one.delete(stale)
        assert await one.bodies() == []


async def test_a_receive_with_an_attempt_id_can_be_retried(queues, autojump_clock):
    async with queues("q.fifo", FifoQueue="true", ContentBasedDeduplication="true") as (one, two):
        await one.send("1", "2", MessageGroupId="g")
        first = await one.receive(ReceiveRequestAttemptId="a")
        await trio.sleep(20)
        assert len(first) == 2 and await two.receive(ReceiveRequestAttemptId="a") == first
        await trio.sleep(20)
        assert await two.bodies(ReceiveRequestAttemptId="b") == [], "the retry reset the visibility timeout"
        await two.delete(first[0])
        assert await two.bodies(ReceiveRequestAttemptId="a") == []


async def test_a_dead_letter_queue_chooses_its_sources(queues, autojump_clock):
    arn = "arn:aws:sqs:us-east-1:1:"
    redrive = {"RedrivePolicy": json.dumps({"deadLetterTargetArn": f"{arn}q"})}
    async with queues(MaximumMessageSize="1048576") as (dead, _):

        async def allow(permission, **more):
            policy = {"redrivePermission": permission, **more}
            await dead("SetQueueAttributes", Attributes={"RedriveAllowPolicy": json.dumps(policy)})
            shown = await dead("GetQueueAttributes", AttributeNames=["All"])
            assert json.loads(shown["Attributes"]["RedriveAllowPolicy"]) == policy

        for permission, more in (("denyAll", {}), ("byQueue", {"sourceQueueArns": [f"{arn}a"]})):
            await allow(permission, **more)
            with pytest.raises(Failed, match="does not allow b as a source"):
                await dead.sqs("CreateQueue", QueueName="b", Attributes=redrive)
        await dead.sqs("CreateQueue", QueueName="a", Attributes=redrive)
        await allow("allowAll")
        await dead.sqs("CreateQueue", QueueName="b", Attributes=redrive)
        for sources in ([], [1], [[]], "a", [f"{arn}a"] * 11):
            with pytest.raises(Failed, match="RedriveAllowPolicy: expected"):
                await allow("byQueue", sourceQueueArns=sources)
        with pytest.raises(Failed, match="the limit is 1048576"):
            await dead.send("x" * 1_048_577)


async def test_a_message_stays_while_its_dead_letter_queue_is_full(queues, autojump_clock, monkeypatch):
    monkeypatch.setattr(offers, "QUEUE_MESSAGES_MAX", 1)
    policy = json.dumps({"deadLetterTargetArn": "arn:aws:sqs:us-east-1:1:q", "maxReceiveCount": 1})
    async with queues() as (dead, _):
        await dead.sqs("CreateQueue", QueueName="source", Attributes={"RedrivePolicy": policy})
        source = Queue(dead.app, "source")
        await dead.send("in the way")
        await source.send("poison")
        assert [await source.bodies(VisibilityTimeout=0) for _ in range(2)] == [["poison"]] * 2


async def test_a_message_that_nobody_can_handle_moves_to_the_dead_letter_queue(queues, autojump_clock):
    async with queues(VisibilityTimeout="0") as (one, two):
        policy = json.dumps({"deadLetterTargetArn": "arn:aws:sqs:us-east-1:1:dead", "maxReceiveCount": "2"})
        with pytest.raises(Failed, match="dead must be another existing queue"):
            await one("SetQueueAttributes", Attributes={"RedrivePolicy": policy})
        await one.sqs("CreateQueue", QueueName="dead")
        await one("SetQueueAttributes", Attributes={"RedrivePolicy": policy})
        await one.send("poison")
        assert [await two.bodies() for _ in range(3)] == [["poison"], ["poison"], []]
        assert await Queue(one.app, "dead").bodies() == ["poison"]


async def test_a_dead_letter_queue_takes_the_right_to_send_to_it(queues, autojump_clock, monkeypatch):
    async with queues() as (one, _):
        call_with(
            monkeypatch,
            {"Statement": {"Effect": "Allow", "Action": "sqs:*", "Resource": "arn:aws:sqs:*:*:q"}},
        )
        policy = json.dumps({"deadLetterTargetArn": "arn:aws:sqs:us-east-1:1:theirs"})
        with pytest.raises(Failed, match="not authorized to perform: sqs:SendMessage"):
            await one("SetQueueAttributes", Attributes={"RedrivePolicy": policy})


async def test_large_messages_come_a_few_at_a_time(queues, autojump_clock):
    async with queues() as (one, two):
        bodies = [str(digit) * 256 * 1024 for digit in range(10)]
        await one.send(*bodies)
        assert [await two.bodies() for _ in range(3)] == [bodies[:4], bodies[4:8], bodies[8:]]


async def test_what_is_wrong_is_refused_by_name(queues, autojump_clock):
    entry = {"Id": "a", "MessageBody": "x"}
    number = {"n": {"DataType": "Number", "StringValue": "one"}}
    async with queues() as (one, _):
        for operation, params, said in (
            ("SendMessage", {"MessageBody": ""}, "MessageBody must not be empty"),
            ("SendMessage", {"MessageBody": "a\0"}, "InvalidMessageContents: MessageBody: character 2"),
            ("SendMessage", {"MessageBody": "x" * 262_145}, "has 262145 bytes"),
            ("SendMessage", {"MessageBody": "x", "MessageAttributes": number}, "'one' is not a number"),
            ("SendMessageBatch", {"Entries": []}, "EmptyBatchRequest"),
            ("SendMessageBatch", {"Entries": [entry] * 2}, "BatchEntryIdsNotDistinct"),
            ("SendMessageBatch", {"Entries": [entry] * 11}, "TooManyEntries"),
            ("ReceiveMessage", {"WaitTimeSeconds": 21}, "WaitTimeSeconds"),
            ("DeleteMessage", {"ReceiptHandle": "../x"}, "ReceiptHandleIsInvalid"),
            ("GetQueueAttributes", {"AttributeNames": ["Colour"]}, "InvalidAttributeName"),
            ("SetQueueAttributes", {"Attributes": {"DelaySeconds": "²"}}, "DelaySeconds"),
            ("SetQueueAttributes", {"Attributes": {"RedrivePolicy": "[1]"}}, "RedrivePolicy"),
            ("SetQueueAttributes", {"Attributes": {"KmsMasterKeyId": "k"}}, "accept kms"),
        ):
            with pytest.raises(Failed, match=said):
                await one(operation, **params)
        for name, said in (("a/b", "QueueName"), ("a.fifo", "FifoQueue"), ("q", "QueueAlreadyExists")):
            with pytest.raises(Failed, match=said):
                await one.sqs("CreateQueue", QueueName=name, Attributes={"DelaySeconds": "1"})
        mixed = await one("SendMessageBatch", Entries=[{"Id": "b", "MessageBody": "\0"}, entry])
        assert [[it["Id"] for it in mixed[kind]] for kind in ("Failed", "Successful")] == [["b"], ["a"]]
        assert await one.bodies() == ["x"]


def test_the_backlog_agrees_with_a_plain_list():
    rng, backlog, plain = random.Random(3), Backlog(), {}
    for revision in range(2_000):
        name, now = str(rng.randrange(15)), rng.randrange(10)
        if rng.random() < 0.3:
            backlog.drop(name)
            plain.pop(name, None)
        else:
            group = rng.choice(("", "1", "2"))
            envelope = Envelope(
                group=group, size=1, sent_at=0, visible_at=rng.randrange(10), receives=rng.randrange(2)
            )
            plain[name] = Stored(name, envelope, revision, revision)
            backlog.put(plain[name])
        hidden = [it for it in plain.values() if it.envelope.visible_at > now]
        assert {it.id for it in backlog.ready(now)} == {
            it.id for it in plain.values() if not any(_holds_up(other, it) for other in hidden)
        }
        in_flight = sum(it.envelope.receives for it in hidden)
        assert backlog.counts(now) == (len(plain) - len(hidden), in_flight, len(hidden) - in_flight)
        assert (backlog.ready_at() <= now) == any(backlog.ready(now))


def _holds_up(hidden, message):
    is_same_group = message.envelope.group and hidden.envelope.group == message.envelope.group
    return hidden is message or (
        is_same_group and (hidden.envelope.receives or hidden.created < message.created)
    )


async def test_policies_come_back_as_terraform_writes_them(queues, autojump_clock):
    arn = "arn:aws:sqs:us-east-1:123456789012:q"
    policies = {
        "RedrivePolicy": f'{{"deadLetterTargetArn":"{arn}","maxReceiveCount":4}}',
        "RedriveAllowPolicy": f'{{"redrivePermission":"byQueue","sourceQueueArns":["{arn}"]}}',
    }
    async with queues() as (one, _):
        await one.sqs("CreateQueue", QueueName="work", Attributes=policies)
        shown = await Queue(one.app, "work")("GetQueueAttributes", AttributeNames=[*policies])
        assert shown["Attributes"] == policies


async def test_a_cluster_without_a_key_has_no_encrypted_queue(queues, autojump_clock):
    async with queues() as (one, _):
        with pytest.raises(Failed, match="cannot encrypt"):
            await one("SetQueueAttributes", Attributes={"SqsManagedSseEnabled": "true"})
        with pytest.raises(Failed, match="cannot encrypt"):
            await one.sqs("CreateQueue", QueueName="new", Attributes={"SqsManagedSseEnabled": "true"})


@pytest.mark.parametrize("suffix", ["", ".fifo"])
async def test_an_encrypted_message_is_never_stored_in_plaintext(
    tmp_path, autojump_clock, monkeypatch, suffix
):
    async with served(tmp_path, monkeypatch, with_task=False) as (app, _):
        work, dead = Queue(app, f"work{suffix}"), Queue(app, f"dead{suffix}")
        kind = {"FifoQueue": "true", "ContentBasedDeduplication": "true"} if suffix else {}
        redrive = {"deadLetterTargetArn": f"arn:aws:sqs:us-east-1:1:{dead.name}", "maxReceiveCount": 1}
        options = {"SqsManagedSseEnabled": "true", "RedrivePolicy": json.dumps(redrive)}
        await dead.sqs("CreateQueue", QueueName=dead.name, Attributes=kind)
        await work.sqs("CreateQueue", QueueName=work.name, Attributes=kind | options)

        async def stored():
            return b"".join(at.value for _, at in (await app.api.journal.scan(*prefix_range(SQS))).items)

        await work.send("hunter2", MessageGroupId="g")
        assert b"hunter2" not in await stored()
        await work("SetQueueAttributes", Attributes={"SqsManagedSseEnabled": "false"})
        for _ in range(2 if suffix else 1):
            assert await work.bodies(ReceiveRequestAttemptId="a") == ["hunter2"]
        await trio.sleep(31)
        assert await work.bodies() == [] and b"hunter2" not in await stored()
        assert await dead.bodies() == ["hunter2"]
