"""Makes one attempt to send a target's next pending deliveries."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from cluster import keys, offers
from cluster.iam.resource_policies import from_service
from cluster.messages.offers import is_full
from cluster.messages.records import INLINE_BYTES_MAX, QUEUES, Attribute, Message, Queue, queue_key
from cluster.records.events import Delivery, Rule, TargetPayer
from cluster.records.jobs import Job
from cluster.state import At, ClusterState
from cluster.update import SetAside, Table
from journal.client import OfferRejected
from journal.errors import VaultClosed
from journal.offers import Offer
from journal.util.lazy import dataclass
from schedulers.job.runs import ID_DIGITS, job_of_run
from schedulers.job.triggers import CannotStart, startable
from synod.api.aws.errors import ApiError
from synod.api.batch.as_target import job_of
from synod.api.core.calls import Api
from synod.api.ecs.arns import EcsArns
from synod.api.ecs.as_target import run_of
from synod.api.ecs.calls import Call
from synod.api.events import chat, documents, inputs, receivers, retries, webhooks
from synod.api.events.arns import Sink, rule_arn, sink_of
from synod.api.events.retries import Undelivered
from synod.api.events.targets import dead_letter_arn
from synod.api.events.templates import job_for_event
from synod.api.events.timing import started_by
from synod.api.sqs import bodies

QUEUE_TABLE = Table(Queue, queue_key, QUEUES)
RUNS_WAITING_MAX = 100
"""Of one rule in a cluster's queue: a rule that matches its own tasks' events must not fill it."""
FROM_EVENTS = frozenset({"containerOverrides", "cpu", "memory"})
"""The overrides that an event may decide. Nobody was asked whether it may pass a role."""


@dataclass(frozen=True, slots=True)
class Courier:
    """Delivers to one target. Its methods raise ``OfferRejected`` where somebody else was faster."""

    api: Api
    arns: EcsArns
    target: Mapping[str, Any]
    rule: Rule

    async def deliver(self, batch: Sequence[At[Delivery]]) -> int:
        """Deliver the first of these, or more; return how many. Raises ``Undelivered`` about the first."""
        sink, name = sink_of(self.target["Arn"])
        if sink is Sink.QUEUE:
            return await self._to_queue(name, batch)
        if sink is Sink.TASK:
            await self._run_task(batch[0])
        elif sink is Sink.TEMPLATE:
            await self._run_job(name, batch[0])
        elif sink is Sink.JOB_QUEUE:
            await self._to_job_queue(batch[0])
        else:
            await self._to_webhook(name, batch[0])
        return 1

    async def give_up(self, at: At[Delivery]) -> None:
        """Move a delivery to the target's dead-letter queue; if none takes it, to the dead letters."""
        dead, (_, name) = at.record, sink_of(dead_letter_arn(self.target))
        if name:
            said = {
                "RULE_ARN": rule_arn(self.arns, dead.rule),
                "TARGET_ARN": self.target["Arn"],
                "ERROR_MESSAGE": dead.error,
                "RETRY_ATTEMPTS": str(max(dead.attempts - 1, 0)),
            }
            attributes = {key: Attribute(data_type="String", value=it.encode()) for key, it in said.items()}
            message = Message(id=_id(dead), body=dead.event, attributes=attributes)
            try:
                queue = await self._queue(name, dead.rule)
                await self._send(queue, [_fitting(message, queue)], retries.done([at], "give up"))
                return
            except Undelivered as error:
                at = At(replace(dead, error=f"{dead.error}; dead-letter {error}"), at.revision)
        await self.api.journal.offer(retries.bury(at))

    def _read(self, delivery: Delivery) -> tuple[dict[str, Any], str | None]:
        """Return the event, and what the target gets in its place, if anything."""
        try:
            event = documents.load(delivery.event)
            return event, inputs.payload(self.target, event, rule_arn(self.arns, delivery.rule))
        except ValueError as error:
            raise Undelivered(str(error), is_final=True) from None

    async def _to_queue(self, name: str, batch: Sequence[At[Delivery]]) -> int:
        queue = await self._queue(name, batch[0].record.rule)
        messages = [self._message(batch[0].record, queue)]
        with suppress(Undelivered):  # it fails again when it is the first
            for at in batch[1:]:
                if sum(message.size for message in messages) < INLINE_BYTES_MAX:
                    messages.append(self._message(at.record, queue))
        await self._send(queue, messages, retries.done(batch[: len(messages)]))
        return len(messages)

    def _message(self, delivery: Delivery, queue: Queue) -> Message:
        event, payload = self._read(delivery)
        group = self.target.get("SqsParameters", {}).get("MessageGroupId") or "".join(event["resources"][:1])
        return _fitting(Message(id=_id(delivery), body=payload or delivery.event, group=group), queue)

    async def _queue(self, name: str, rule: str) -> Queue:
        try:
            queue, _ = await QUEUE_TABLE.read(self.api.journal, name)
        except SetAside as error:
            raise Undelivered(str(error)) from None  # retried: it may be repaired
        if queue is None:
            raise Undelivered(f"queue {name} does not exist", is_final=True)
        if why := queue.denial("sqs:SendMessage", from_service("events", f"rule/{rule}")):
            raise Undelivered(f"queue {name} refuses the rule {why}", is_final=True)
        return queue

    async def _send(self, queue: Queue, messages: Sequence[Message], done: Offer) -> None:
        if refusal := self.api.queues.refusal(queue, messages):
            raise Undelivered(f"queue {queue.name} is full: {refusal}")
        try:
            await self.api.journal.offer(
                offers.together(done, await bodies.prepare(self.api, queue, messages))
            )
        except VaultClosed as error:
            raise Undelivered(f"a message for queue {queue.name} cannot be encrypted: {error}") from None
        except OfferRejected as rejected:
            if is_full(queue, rejected.receipt):
                raise Undelivered(f"queue {queue.name} is full") from None
            raise

    async def _run_task(self, at: At[Delivery]) -> None:
        delivery = at.record
        payload = self._read(delivery)[1] or "{}"
        call = Call(api=self.api, operation="RunTask", params={}, arns=self.arns, here="", is_delivery=True)
        try:
            state = await self.api.live.latest()
            cluster, run = run_of(
                call, {**self.target, "Input": payload}, started_by(delivery.rule), self.rule
            )
        except ApiError as error:
            raise Undelivered(error.message, is_final=error.status < 500) from None
        if inputs.depends_on_event(self.target) and (others := documents.load(payload).keys() - FROM_EVENTS):
            raise Undelivered(f"{min(others)} can only be overridden by a constant Input", is_final=True)
        await self._submit(at, state, cluster, job_of_run(run, f"rule-{delivery.rule}".replace("/", "-")))

    async def _run_job(self, template: str, at: At[Delivery]) -> None:
        event, state = self._read(at.record)[1] or at.record.event, await self.api.live.latest()
        job = job_for_event(state, template, self._payer, event)
        await self._submit(at, state, template.partition("/")[0], job)

    async def _to_job_queue(self, at: At[Delivery]) -> None:
        text, from_event = self._read(at.record)[1], inputs.depends_on_event(self.target)
        call = Call(api=self.api, operation="SubmitJob", params={}, arns=self.arns, here="", is_delivery=True)
        try:
            state = await self.api.live.latest()
            wanted = job_of(call, self.target, self._payer, text, from_event=from_event)
        except ApiError as error:
            raise Undelivered(error.message, is_final=error.status < 500) from None
        await self._submit(at, state, wanted.cluster, wanted.job, wanted.id, wanted.alongside)

    @property
    def _payer(self) -> TargetPayer:
        return self.rule.payers.get(self.target["Id"], TargetPayer())

    async def _submit(
        self,
        at: At[Delivery],
        state: ClusterState,
        cluster: str,
        job: Job,
        job_id: str = "",
        *alongside: Offer,
    ) -> None:
        """Submit a job, in the offer that takes its delivery out of the outbox."""
        source = started_by(at.record.rule)
        own = (state.job(cluster, name) for name in state.unfinished_jobs_from(cluster, source))
        waiting = sum(it.record.started_by == source for it in state.queue(cluster).values())
        if waiting + sum(view.is_queued for view in own if view) >= RUNS_WAITING_MAX:
            raise Undelivered(f"{RUNS_WAITING_MAX} runs of this rule are already waiting for capacity")
        # A tenant's share went with a deleted cluster; a compute environment's did not.
        creates_cluster = any(it.mutations for it in alongside) and job.team in state.shares(cluster)
        try:
            job = startable(state, cluster, job, creates_cluster=creates_cluster)
            job = replace(job, source=source, submitted_at=self.api.wall())
        except CannotStart as error:
            raise Undelivered(str(error), is_final=True) from None
        job_id = job_id or keys.job_id(job.name, self.api.rng.randbytes(ID_DIGITS // 2).hex())
        submit = offers.submit_job(cluster, job_id, job)
        await self.api.journal.offer(offers.together(retries.done([at]), submit, *alongside))

    async def _to_webhook(self, name: str, at: At[Delivery]) -> None:
        receiver = await receivers.find(self.api, name)
        key, message_id = receiver.endpoint.signing_key, _id(at.record)
        event, payload = self._read(at.record)
        if payload and self.rule.name.startswith(chat.RULE_PREFIX):
            payload = chat.escaped(payload)
        if not key:  # an API destination gets the event as EventBridge sends it
            payload = payload or at.record.event
        body = (payload or webhooks.cloud_event(event)).encode()
        headers = (
            webhooks.signed(key, message_id, self.api.wall(), body) if key else {"webhook-id": message_id}
        )
        headers |= receiver.credentials
        headers["content-type"] = "application/json" if payload else "application/cloudevents+json"
        if payload and inputs.is_text(payload):
            headers["content-type"] = "text/plain; charset=utf-8"
        await self.api.local(receivers.Pace).wait(name, receiver.interval_s)
        await webhooks.post(
            receiver.endpoint, headers, body, receiver.networks, receivers.own_addresses(self.api)
        )
        await self.api.journal.offer(retries.done([at]))


def _id(delivery: Delivery) -> str:
    """The same on every attempt, and different for each target."""
    return keys.uuid_of(f"{delivery.rule}/{delivery.target}/{delivery.event}")


def _fitting(message: Message, queue: Queue) -> Message:
    if message.size > queue.maximum_message_size:
        raise Undelivered(f"{message.size} bytes exceed the limit of queue {queue.name}", is_final=True)
    return message
