"""``POST /api/v1/scheduler``.

Any reply but 2xx ends most frameworks. So what is merely out of date, such as a rescinded offer or an unknown
task, gets 202 and an event, as in Mesos.
"""

import base64
import re
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from weakref import WeakValueDictionary

import trio

from cluster.feed import decode_all
from cluster.kinds import Kind
from cluster.offers import frameworks, together
from cluster.offers.tasks import stopping
from cluster.records import ClusterStatus, StopCode
from cluster.records.frameworks import Framework, Subscription
from cluster.records.protections import Protection
from cluster.state import ClusterState
from journal.http import Reply, Request
from journal.http.recordio import frame
from journal.offers import Offer
from journal.util.lazy import dataclass
from synod.api.auth.policy.charging import denied
from synod.api.aws.errors import DENIED, ApiError, invalid, translate
from synod.api.console.wire import call_of
from synod.api.core.routes import Visit
from synod.api.core.unenforced import require_accepted
from synod.api.mesos import answers, launches, registration, rights, updates
from synod.api.mesos.answers import Answer, Step
from synod.api.mesos.launches import Wanted
from synod.api.mesos.programs import Defaults
from synod.api.mesos.registration import Info, Refused
from synod.api.mesos.resources import held
from synod.api.mesos.streams import HEARTBEAT_S, Streams
from synod.api.mesos.tools import master_info
from synod.api.mesos.wire import Invalid, Json, Message, event, parse, value_of

PATH = "(?:master/)?api/v1/scheduler"
JSON = "application/json"
STREAM_ID = "mesos-stream-id"
MESSAGE_BYTES_MAX = 256 * 1024
"""Of a message's data, in Base64."""
MESSAGES_MAX = 100
"""That wait for one executor. Further ones are dropped."""
OWED_BYTES_MAX = 64 * 1024
"""A larger call is not read before its user's rate allows it."""

_NAMES = (
    *("SUBSCRIBE", "TEARDOWN", "ACCEPT", "DECLINE", "REVIVE", "KILL", "SHUTDOWN", "ACKNOWLEDGE", "RECONCILE"),
    *("MESSAGE", "REQUEST", "SUPPRESS", "ACCEPT_INVERSE_OFFERS", "DECLINE_INVERSE_OFFERS"),
    *("ACKNOWLEDGE_OPERATION_STATUS", "RECONCILE_OPERATIONS", "UPDATE_FRAMEWORK"),
)
_TYPES = dict(enumerate(_NAMES, start=1))
_IN_ORDER = ("ACCEPT", "KILL", "RECONCILE", "SHUTDOWN", "MESSAGE")
"""These wait for each other, or a KILL could overtake the launch of its task, and find none."""


@dataclass(frozen=True, slots=True)
class Call:
    """A call of a subscribed framework."""

    visit: Visit
    streams: Streams
    cluster: str
    id: str
    framework: Framework
    stream: str
    body: Message

    @property
    def state(self) -> ClusterState:
        return self.visit.api.live.state

    def now(self) -> float:
        return self.visit.api.wall()

    async def commit(self, decide: Callable[[ClusterState, str, str], Offer | None]) -> None:
        await call_of(self.visit).commit(lambda state: decide(state, self.cluster, self.id))

    def is_current(self, state: ClusterState) -> bool:
        """Say whether its subscription still stands. A call may wait here while its framework moves on."""
        at = frameworks.subscription_of(state, self.cluster, self.id)
        return at is not None and at.record.stream == self.stream

    async def reply(self, events: list[Json]) -> None:
        await self.streams.reply(self.id, events)


class Scheduler:
    """Serves the scheduler API for one cluster."""

    def __init__(self, cluster: str, streams: Streams) -> None:
        self._cluster, self._streams = cluster, streams
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    def is_owed(self, visit: Visit) -> bool:
        """Say whether a call acknowledges an update that is due, or declines an offer that stands.

        Each can be done once, so there are no more such calls than the framework was sent events.
        """
        request, state = visit.request, visit.api.live.state
        is_call = request.method == "POST" and re.fullmatch(f"/{PATH}", request.path)
        if not is_call or len(request.body) > OWED_BYTES_MAX:
            return False
        with suppress(Invalid, ApiError):
            _check_formats(request)
            call = parse(request.body)
            kind, framework = call.choice("type", _TYPES), call.id("framework_id")
            body, where = call.part(kind.lower()), (state, self._cluster, framework)
            self._subscribed(visit, framework)
            if kind == "ACKNOWLEDGE":
                return updates.acknowledge(*where, body.id("task_id"), body.text("uuid")) is not None
            if kind == "DECLINE" or (kind == "ACCEPT" and not body.has("operations")):
                answers.refuse_s_of(body)  # a call that is refused could be repeated for ever
                return any(held(*where, offer_id) for offer_id in body.ids("offer_ids"))
        return False

    async def respond(self, visit: Visit) -> Reply:
        _check_formats(visit.request)
        with translate(Invalid, invalid, "Failed to validate scheduler::Call: {}"):
            return await self._respond(visit, parse(visit.request.body))

    async def _respond(self, visit: Visit, call: Message) -> Reply:
        if not (kind := call.choice("type", _TYPES)):
            raise call.invalid("type", "is required")
        body = call.part(kind.lower())
        if kind == "SUBSCRIBE":
            await visit.api.live.latest()
            return await self._subscribe(visit, body, call.id("framework_id"))
        framework = call.id("framework_id", required=True)
        async with self._locks.setdefault(framework, trio.Lock()) if kind in _IN_ORDER else trio.Lock():
            await visit.api.live.latest()
            record = self._subscribed(visit, framework)
            if handler := _HANDLERS.get(kind):
                stream = visit.request.headers[STREAM_ID]
                await handler(Call(visit, self._streams, self._cluster, framework, record, stream, body))
        return Reply(b"", 200 if kind == "UPDATE_FRAMEWORK" else 202)

    def _subscribed(self, visit: Visit, framework: str) -> Framework:
        state = visit.api.live.state
        at = frameworks.framework_of(state, self._cluster, framework)
        subscription = frameworks.subscription_of(state, self._cluster, framework)
        if at:
            rights.require_driving(visit, self._cluster, at.record)
        if at is None or subscription is None:
            raise ApiError("NotSubscribed", "Framework is not subscribed", status=403)
        if visit.request.headers.get(STREAM_ID) != subscription.record.stream:
            raise invalid(
                "The Mesos-Stream-Id header is missing, or is not that of the framework's subscription"
            )
        return at.record

    async def _subscribe(self, visit: Visit, body: Message, given_id: str) -> Reply:
        api, cluster = visit.api, self._cluster
        said = body.part("framework_info")
        if said and given_id and not said.id("id"):
            said = Message({**said.fields, "id": given_id}, said.path)
        info = registration.info_of(said)
        if given_id not in ("", info.id):
            raise said.invalid("id", "differs from framework_id")
        framework, stream_id = info.id or registration.new_id(api.rng), str(uuid.uuid4())
        subscription = Subscription(stream=stream_id, suppressed=registration.is_suppressed(info, body))

        def decide(lease: int, state: ClusterState) -> Offer:
            record = _registered(visit, cluster, framework, info)
            bound = replace(subscription, lease=lease, subscribed_at=api.wall())
            return frameworks.subscribe(state, cluster, framework, record, bound)

        first = event(
            "SUBSCRIBED",
            framework_id=value_of(framework),
            heartbeat_interval_seconds=HEARTBEAT_S,
            master_info=master_info(visit, cluster),
        )
        stream: AsyncIterator[bytes]
        try:
            await _before_registering(visit, cluster, framework, info)
            _registered(visit, cluster, framework, info)  # before a lease is spent on it
            stream = await self._streams.open(
                framework, stream_id, first, lambda lease: call_of(visit).commit(partial(decide, lease))
            )
            api.log.info("mesos.subscribed", framework=framework, name=info.name, role=info.role)
        except Refused as refused:
            stream = _only(event("ERROR", message=str(refused)))
        return Reply(b"", 200, JSON, {"Mesos-Stream-Id": stream_id}, stream)


async def _only(error: Json) -> AsyncIterator[bytes]:
    for each in (error, event("HEARTBEAT")):
        yield frame(each)


def _check_formats(request: Request) -> None:
    sent = request.headers.get("content-type", JSON).lower()
    if "protobuf" in sent or "recordio" in sent:
        raise ApiError("Format", f"Expecting 'Content-Type' of {JSON}: protobuf is not supported", status=415)
    accepted = {
        each.partition(";")[0].strip() for each in request.headers.get("accept", "").lower().split(",")
    }
    if not accepted & {JSON, "application/*", "*/*", ""}:
        raise ApiError("Format", f"Expecting 'Accept' to allow {JSON}: protobuf is not supported", status=406)


async def _before_registering(visit: Visit, cluster: str, framework: str, info: Info) -> None:
    """Whether a framework may move to another team depends on a question about all tasks."""
    state = visit.api.live.state
    if before := frameworks.framework_of(state, cluster, framework):
        rights.require_driving(visit, cluster, before.record)
        if before.record.team != rights.payer_for(visit, cluster, info.role).team:
            await decode_all(state)


def _registered(visit: Visit, cluster: str, framework: str, info: Info) -> Framework:
    """Return the record that a caller may write for a framework. Raises ``ApiError`` and ``Refused``."""
    state = visit.api.live.state
    if before := frameworks.framework_of(state, cluster, framework):
        rights.require_driving(visit, cluster, before.record)
    payer = rights.payer_for(visit, cluster, info.role)
    record = registration.registered(state, cluster, framework, info, payer, visit.who.name, visit.api.wall())
    rights.require_driving(visit, cluster, record)
    if (at := state.cluster(cluster)) and at.record.status is ClusterStatus.INACTIVE:
        raise Refused(f"Cluster {cluster} has been deleted")
    return record


# -- the calls ------------------------------------------------------------------------


async def _accept(call: Call) -> None:
    framework = call.framework
    family = rights.family_for(call.visit, call.cluster, framework)
    defaults = Defaults(
        family=family, user=registration.stored_info(framework).user, confined=framework.confined
    )
    answer = _answer_of(call)
    tasks, refusals = launches.read(call.state, call.body, defaults, call.now())
    allowed = await _allowed(call, tasks, refusals)
    if any(it.program.definition.placement_constraints or it.program.definition.volumes for it in allowed):
        await decode_all(call.state)  # these may look at other tasks
    await _carry_out(call, replace(answer, tasks=allowed))
    await call.reply(refusals)


async def _decline(call: Call) -> None:
    await _carry_out(call, _answer_of(call))


def _answer_of(call: Call) -> Answer:
    offer_ids, refuse_s = call.body.ids("offer_ids"), answers.refuse_s_of(call.body)
    return Answer(cluster=call.cluster, framework=call.id, offer_ids=offer_ids, refuse_s=refuse_s)


async def _allowed(call: Call, tasks: list[Wanted], refusals: list[Json]) -> list[Wanted]:
    """Return the tasks that the caller may run, and add a refusal for each of the others."""
    denials: dict[str, str] = {}
    allowed = []
    for task in tasks:
        definition = task.program.definition
        key = definition.name if definition.revision else definition.job_digest
        if key not in denials:
            try:
                await rights.require_running(call.visit, call.cluster, call.framework, definition)
                denials[key] = ""
            except ApiError as error:
                if error.code != DENIED:
                    raise
                denials[key] = error.message
                call.visit.audit.refused(call.visit.request.caller, call.visit.who, "ACCEPT", "", str(error))
        if denials[key]:
            said = "TASK_ERROR", "REASON_TASK_UNAUTHORIZED", denials[key]
            refusals.append(updates.of_master(task.task_id, task.agent, *said, call.now()))
        else:
            allowed.append(task)
    return allowed


async def _carry_out(call: Call, answer: Answer | None) -> None:
    def decide(answer: Answer, state: ClusterState) -> tuple[Offer | None, Step]:
        if not call.is_current(state):  # another master may have told it that these tasks are unknown
            return None, Step(None)
        step = answers.next_step(state, answer, call.now(), call.visit.api.rng)
        return step.offer, step

    while answer is not None:
        step = await call_of(call.visit).change(partial(decide, answer))
        await call.reply(list(step.events))
        answer = step.rest


async def _acknowledge(call: Call) -> None:
    task_id, given = call.body.id("task_id", required=True), call.body.text("uuid")
    await call.commit(partial(updates.acknowledge, task_id=task_id, uuid=given))


async def _kill(call: Call) -> None:
    task_id, agent = call.body.id("task_id", required=True), call.body.id("agent_id")
    if at := frameworks.launched_task(call.state, call.cluster, call.id, task_id):
        if _asks_for_more_grace(call, at.record.task):
            require_accepted(call.state, Protection.MESOS_KILL_POLICY, "kill.kill_policy")
        await _stop(call, at.record.task, "Killed by its framework")
    else:
        await call.reply(updates.reconciled(call.state, call.cluster, call.id, {task_id: agent}, call.now()))


def _asks_for_more_grace(call: Call, task: str) -> bool:
    """A shorter grace period than the task's own only delays the kill. A longer one would be cut short."""
    asked_s = call.body.part("kill_policy").part("grace_period").number("nanoseconds") / 1e9
    view = call.state.task(call.cluster, task)
    at = call.state.definition(view.task.task_definition) if view else None
    return at is not None and any(asked_s > it.stop_timeout_s for it in at.record.container_definitions)


async def _shutdown(call: Call) -> None:
    instance, name = call.body.id("agent_id", required=True), call.body.id("executor_id", required=True)
    task = frameworks.launched_task(call.state, call.cluster, call.id, name)
    if at := frameworks.launched_executor(call.state, call.cluster, call.id, instance, name):
        await _stop(call, at.record.task, "Shut down by its framework")
    elif task and not task.record.executor_id and task.record.instance == instance:  # its own executor
        await _stop(call, task.record.task, "Shut down by its framework")


async def _stop(call: Call, task: str, reason: str) -> None:
    def decide(state: ClusterState, cluster: str, _framework: str) -> Offer | None:
        view = state.task(cluster, task)
        return stopping(view, StopCode.USER_INITIATED, reason, call.now()) if view else None

    rights.require_stopping(call.visit, call.cluster, call.framework, task)
    await call.commit(decide)


async def _reconcile(call: Call) -> None:
    asked = {each.id("task_id", required=True): each.id("agent_id") for each in call.body.parts("tasks")}
    await call.reply(updates.reconciled(call.state, call.cluster, call.id, asked, call.now()))


async def _reconcile_operations(call: Call) -> None:
    asked = (each.id("operation_id", required=True) for each in call.body.parts("operations"))
    await call.reply(
        [launches.operation_status(it, "OPERATION_UNKNOWN", "Operation is unknown") for it in asked]
    )


async def _message(call: Call) -> None:
    instance, executor = call.body.id("agent_id", required=True), call.body.id("executor_id", required=True)
    data = call.body.text("data")
    if len(data) > MESSAGE_BYTES_MAX:
        raise call.body.invalid("data", f"has more than {MESSAGE_BYTES_MAX >> 10} KiB")
    try:
        base64.b64decode(data + "==")
    except ValueError:
        raise call.body.invalid("data", "is not Base64") from None

    def decide(state: ClusterState, cluster: str, framework: str) -> Offer | None:
        at = frameworks.launched_executor(state, cluster, framework, instance, executor)
        if (
            at is None
            or len(state.records(Kind.FRAMEWORK_MESSAGE, cluster, instance, at.record.task)) >= MESSAGES_MAX
        ):
            call.visit.api.log.warning("mesos.message_dropped", framework=framework, executor=executor)
            return None
        return frameworks.send_message(
            cluster, framework, at, frameworks.number(state, call.visit.api.rng), data
        )

    await call.commit(decide)


def _is_for_its_role(call: Call) -> bool:
    roles = [*call.body.texts("roles"), *call.body.texts("role")]
    return registration.stored_info(call.framework).has_role and (not roles or call.framework.role in roles)


async def _revive(call: Call) -> None:
    if _is_for_its_role(call):
        await call.commit(partial(frameworks.revive, now=call.now()))


async def _suppress(call: Call) -> None:
    def decide(state: ClusterState, cluster: str, framework: str) -> Offer | None:
        return frameworks.suppress(state, cluster, framework) if call.is_current(state) else None

    if _is_for_its_role(call):
        await call.commit(decide)


async def _teardown(call: Call) -> None:
    rights.require_stopping(call.visit, call.cluster, call.framework)
    await call.commit(partial(frameworks.tear_down, now=call.now()))


async def _update_framework(call: Call) -> None:
    info = registration.info_of(call.body.part("framework_info"))
    if info.id not in ("", call.id):
        raise info.message.invalid("id", "differs from framework_id")
    suppressed = registration.is_suppressed(info, call.body)
    await _before_registering(call.visit, call.cluster, call.id, info)

    def decide(state: ClusterState, cluster: str, framework: str) -> Offer:
        at = frameworks.subscription_of(state, cluster, framework)
        if at is None or not call.is_current(state):
            raise denied("Framework is not subscribed")
        return together(
            frameworks.put_framework(
                state, cluster, framework, _registered(call.visit, cluster, framework, info)
            ),
            frameworks.put_subscription(state, cluster, framework, replace(at.record, suppressed=suppressed)),
        )

    with translate(Refused, invalid):
        await call.commit(decide)


_HANDLERS: dict[str, Callable[[Call], Awaitable[None]]] = {
    "ACCEPT": _accept,
    "ACKNOWLEDGE": _acknowledge,
    "DECLINE": _decline,
    "KILL": _kill,
    "MESSAGE": _message,
    "RECONCILE": _reconcile,
    "RECONCILE_OPERATIONS": _reconcile_operations,
    "REVIVE": _revive,
    "SHUTDOWN": _shutdown,
    "SUPPRESS": _suppress,
    "TEARDOWN": _teardown,
    "UPDATE_FRAMEWORK": _update_framework,
}
"""The others have no effect: Mesos ignores REQUEST too, and there are no inverse offers or operations."""
