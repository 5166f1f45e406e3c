"""Request handling of an API process, from the HTTP request to its response.

Every call of every service comes to one address; ``synod.api.aws.requests`` tells them apart. ``GET /livez``
and ``/readyz`` say how the process is; ``POST /_synod/reset`` empties the cluster's state where a setting
allows it. Everything that can be wrong with a request ends as an error in the form that its
client reads, with a request id, and never ends the process.
"""

import json
import uuid
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import field, replace
from email.utils import formatdate
from functools import partial
from itertools import islice
from typing import Any

import trio

from cluster.access.upgrades import needs_upgrade, with_advice
from cluster.update import Contended, SetAside
from journal.errors import JournalError, SpaceFull, VaultClosed
from journal.http import Reply, Request, text
from journal.program.clock import Clock
from journal.status import LATENCY_BOUNDS_S, Histogram
from journal.util.lazy import dataclass
from synod.api.auth import basic
from synod.api.auth.audit import ApiAudit
from synod.api.auth.gate import OPEN, Gate, is_relayed
from synod.api.auth.policy.builtin import Builtin
from synod.api.auth.policy.needs import Need, by_action
from synod.api.auth.policy.principals import ANONYMOUS, NEEDS_MAX, ROOT, Principal
from synod.api.aws import errors, requests
from synod.api.aws.errors import ApiError
from synod.api.aws.foreign import S3_SERVICES, is_from_sdk, not_supported
from synod.api.aws.model import Model, Operation, load
from synod.api.aws.parameters import check_declared
from synod.api.aws.protocols import JSON
from synod.api.aws.requests import Asked
from synod.api.aws.shapes import answer, check
from synod.api.core.calls import Api, Call, Needs, Service
from synod.api.core.labelled import JournalOf
from synod.api.core.reset import reset
from synod.api.core.routes import Route, Visit, while_allowed

OK = "OK"
"""The result of a request that was answered as asked."""
RESET = "/_synod/reset"
WARNED_DEFINITIONS_MAX = 256
WARNINGS_MAX = 10
"""Of one call: they travel in a header."""


@dataclass(slots=True)
class App:
    """What one process answers."""

    api: Api
    services: Collection[Service[Any]]
    gate: Gate = OPEN
    audit: ApiAudit = field(default_factory=ApiAudit)
    routes: Collection[Route] = ()
    clock: Clock | None = None
    """What ``api.wall`` reads. No request is served before it is certain of the time."""
    inflight: int = 0
    served: dict[tuple[str, str, str], Histogram] = field(default_factory=dict)
    """How long requests took, in seconds, by (service, operation, result)."""

    _by_name: dict[str, Service[Any]] = field(init=False)
    _warned: deque[str] = field(init=False, default_factory=lambda: deque(maxlen=WARNED_DEFINITIONS_MAX))
    _models: list[Model] = field(init=False)
    _builtin: Builtin = field(init=False)

    def __post_init__(self) -> None:
        self._by_name = {service.name: service for service in self.services}
        self._builtin = Builtin(service.permissions for service in self.services)
        self._models = [load(service.name, service.version) for service in self.services]

    async def respond(self, request: Request) -> Reply:
        """Return the reply to any request. Raises nothing but ``trio.Cancelled``."""
        request_id = str(uuid.uuid4())
        if fitting := self._routes_of(request):
            reply = await self._visit(max(fitting, key=lambda route: len(route.path)), request, request_id)
        elif requests.is_call(request):
            reply = await self._answer(request, request_id)
        else:
            reply = await self._page(request.path)
        sent_at = formatdate(self.api.wall(), usegmt=True)  # by it some clients put their clocks right
        return _with(
            reply, {"x-amzn-requestid": request_id, "date": sent_at, "x-content-type-options": "nosniff"}
        )

    async def invoke(
        self, request: Request, who: Principal, service: str, operation: str, params: Mapping[str, Any]
    ) -> Mapping[str, Any]:
        """Run an operation by name, on behalf of a request that was already admitted. Raises ``ApiError``."""
        for model in self._models:
            if model.name == service and operation in model.operations:
                shown, _ = await self._run(
                    request, who, model, model.operations[operation], params, spend=False
                )
                return shown
        raise errors.unknown_operation(f"There is no operation {service[:60]}:{operation[:60]}.")

    async def _page(self, path: str) -> Reply:
        if path in ("/", "/livez"):
            return text("ok")
        if path == "/readyz":
            if self.clock and (doubt := self.clock.doubt()):
                return text(doubt, 503)
            try:
                state = await self.api.live.latest()
            except ApiError as error:
                return text(error.message, 503)
            return text(f"ready at revision {state.revision}")
        return text("The API is at POST /; see also /livez and /readyz.", 404)

    async def _answer(self, request: Request, request_id: str) -> Reply:
        """Answer a call, and take note of how long it took and what became of it."""
        began, result, who = trio.current_time(), OK, ANONYMOUS
        signed = requests.credential(request)
        is_reset = request.path == RESET and request.method == "POST"
        plain, asked = (request, Asked(JSON)) if is_reset else self._read(request, signed)
        try:
            # Before all else: no key and no retry would help, and S3's signatures cannot be verified here.
            if asked.is_unsupported and asked.problem:
                raise asked.problem
            with self._bounded(request_id, self._waits_s(asked)):
                who = await self._identify(request, asked)
                with self.gate.share(who, may_wait=self._waits_s(asked) > 0):
                    reply = await (
                        self._reset(request, who)
                        if is_reset
                        else self._call(request, plain, asked, request_id, who)
                    )
        except ApiError as error:
            what = f"{asked.model.name}:{asked.operation.name}" if asked.model and asked.operation else ""
            self._note(error, request, who, what or f"{request.method} {request.path}")
            named = self._named(asked, error)
            result = named.code
            reply = asked.protocol.failure(asked.model, named, request_id)
        if asked.model is None:
            labels = "none", "none", result  # what anybody may send is no label
        else:
            labels = asked.model.name, asked.operation.name if asked.operation else "none", result
        if labels not in self.served:
            self.served[labels] = Histogram(LATENCY_BOUNDS_S)
        self.served[labels].observe(trio.current_time() - began)
        return reply

    def _read(self, request: Request, signed: requests.Credential | None) -> tuple[Request, Asked]:
        """Return a request with its body decompressed, and what it asks for."""
        try:
            plain = requests.inflated(request, self.api.settings.body_bytes_max)
        except ApiError as error:
            return replace(request, body=b""), self._without_body(request, error)
        return plain, self._asked(plain, signed)

    def _asked(self, request: Request, signed: requests.Credential | None) -> Asked:
        asked = requests.read(request, self._models, signed)
        model, operation = asked.model, asked.operation
        if model and operation and operation.name not in self._by_name[model.name].handlers:
            return replace(asked, problem=_not_served(model, operation), is_unsupported=True)
        return asked

    def _without_body(self, request: Request, problem: ApiError) -> Asked:
        """Return what a request asks for whose body cannot be read."""
        asked = self._asked(replace(request, body=b""), requests.credential(request))
        return asked if asked.is_unsupported else replace(asked, problem=problem)

    def _named(self, asked: Asked, error: ApiError) -> ApiError:
        own = self._by_name[asked.model.name].errors if asked.model else {}
        return error.named({**asked.protocol.names, **own})

    def oversized(self, head: Request, why: str) -> Reply:
        """Return the reply to a request whose body is too large to be read, such as an upload to S3."""
        if self._routes_of(head) or not is_from_sdk(head):
            return refusal(413, why)
        asked = self._without_body(head, ApiError("RequestEntityTooLarge", why, status=413))
        assert asked.problem is not None
        request_id = str(uuid.uuid4())
        reply = asked.protocol.failure(asked.model, self._named(asked, asked.problem), request_id)
        return _with(reply, {"x-amzn-requestid": request_id})

    def _routes_of(self, request: Request) -> list[Route]:
        fitting = [route for route in self.routes if route.fits(request.path)]
        signed = requests.credential(request) if fitting else None
        return [] if signed and signed.service in S3_SERVICES else fitting  # a bucket may be named console

    async def _visit(self, route: Route, request: Request, request_id: str) -> Reply:
        """Answer a request to a route."""
        who, offered = ANONYMOUS, basic.read(request) if route.takes_basic else None
        try:
            with self._bounded(request_id):
                if not route.is_public:
                    who = await self._identify(request, Asked(JSON), takes_basic=route.takes_basic)
                invoke = partial(self.invoke, request, who)
                visit = Visit(
                    api=self._api_of(who), request=request, who=who, audit=self.audit, invoke=invoke
                )
                with (
                    self.gate.share_owed(who)
                    if who.key and route.is_owed(visit)
                    else self.gate.share(who, delay_max_s=route.delay_max_s)
                ) as delay_s:
                    if delay_s:
                        await trio.sleep(delay_s)
                    if not route.is_local and offered is None:
                        await self.gate.spend(request, who)
                    reply = await route.respond(visit)
        except ApiError as error:
            self._note(error, request, who, f"{request.method} {request.path}", offered)
            if route.takes_basic and error.code in errors.REFUSALS - {errors.DENIED}:
                return _with(route.failure(ApiError(error.code, error.message, status=401)), basic.CHALLENGE)
            if error.code == errors.THROTTLED:
                return route.failure(ApiError(errors.THROTTLED, error.message, status=429))
            return route.failure(error)
        holds = partial(self.gate.holds, who, request.caller, self.api.live)
        return while_allowed(reply, holds, is_polled=route.takes_basic)

    async def _identify(self, request: Request, asked: Asked, *, takes_basic: bool = False) -> Principal:
        gate, live = self.gate, self.api.live
        who = await (
            gate.identify_basic(request, live) if takes_basic else gate.identify(request, asked, live)
        )
        self.audit.heard(request.caller, who)
        return who

    def _note(
        self, error: ApiError, request: Request, who: Principal, what: str, offered: basic.Basic | None = None
    ) -> None:
        if error.code in errors.REFUSALS:
            signed = requests.credential(request)
            key = offered.key_for_logs if offered else signed.access_key if signed else ""
            self.audit.refused(request.caller, who, what, key, str(error))

    def _waits_s(self, asked: Asked) -> float:
        if asked.model is None or asked.operation is None:
            return 0.0
        return self._by_name[asked.model.name].waits_s.get(asked.operation.name, 0.0)

    @contextmanager
    def _bounded(self, request_id: str, waits_s: float = 0.0) -> Iterator[None]:
        """Serve within the limits of time and number. Whatever goes wrong is raised as ``ApiError``."""
        settings = self.api.settings
        if self.clock and (doubt := self.clock.doubt()):
            raise errors.server(f"This API process is not ready: {doubt}.")
        if self.inflight - self.api.long_polls.total.count >= settings.requests_inflight_max:
            raise errors.throttled()
        self.inflight += 1
        try:
            with trio.fail_after(settings.request_timeout_s + waits_s):
                yield
        except trio.TooSlowError:
            raise errors.server(f"The request took longer than {settings.request_timeout_s:g} s.") from None
        except ApiError:
            raise
        except SetAside as error:
            raise errors.invalid(str(error)) from None
        except Contended:
            raise errors.contended() from None
        except SpaceFull as error:
            raise errors.server(f"The journal is full: {error}") from None
        except JournalError as error:
            if needs_upgrade(error):
                raise errors.invalid(f"The journal did not accept the change: {with_advice(error)}") from None
            raise errors.server(f"The journal is unavailable: {error}") from None
        except Exception as error:
            self.api.log.error("api.bug", request=request_id, exc_info=error)
            raise errors.server(f"Internal error (request {request_id}).") from None
        finally:
            self.inflight -= 1

    async def _call(
        self, request: Request, plain: Request, asked: Asked, request_id: str, who: Principal
    ) -> Reply:
        if asked.problem is not None:
            raise asked.problem
        assert asked.model is not None and asked.operation is not None, "there is a problem otherwise"
        with errors.translate(RecursionError, errors.malformed, "The request is nested too deeply."):
            params = asked.protocol.parameters(asked.operation, plain, asked.form)
        shown, warnings = await self._run(request, who, asked.model, asked.operation, params)
        reply = asked.protocol.answer(asked.model, asked.operation, shown, request_id)
        if warnings:
            reply = _with(reply, {"x-synod-warnings": json.dumps(warnings)})
        return _with(reply, {"x-synod-revision": str(self.api.live.state.revision)})

    async def _run(
        self,
        request: Request,
        who: Principal,
        model: Model,
        operation: Operation,
        params: Mapping[str, Any],
        *,
        spend: bool = True,
    ) -> tuple[Mapping[str, Any], list[str]]:
        """Check an operation's parameters and the caller's rights, and run it. Also returns its warnings."""
        service, settings, signed = self._by_name[model.name], self.api.settings, requests.credential(request)
        if operation.input is not None:
            check(operation.input, params)
        handler = service.handlers.get(operation.name)
        if handler is None:
            raise _not_served(model, operation)
        unenforced = check_declared(handler, operation.input, params) if operation.input is not None else []
        if (service.reads_state or unenforced) and not settings.local_reads:
            await self.api.live.latest()
        call = Call(
            api=self._api_of(who),
            operation=operation.name,
            params=params,
            arns=service.arns(signed.region if signed else settings.region, settings.account),
            here=request.headers.get("host", settings.listen),
            scheme="https" if request.caller.is_tls else "http",
            is_relayed=is_relayed(request),
            user_agent=request.headers.get("user-agent", ""),
            who=who,
            service=service.name,
            builtin=self._builtin,
        )
        if service.rewrite is not None:
            call = replace(call, params=service.rewrite(call))
        rights: Needs[Any] = service.rights.get(operation.name) or by_action(model.signing_name)
        if who is not ROOT:
            needs = list(islice(rights(call), NEEDS_MAX + 1))
            for resolve in (each.resolve for each in self.services if each.resolve):
                needs = [await resolve(call, need) for need in needs]
            who.require(needs, settings.account)
            self.audit.allowed(request.caller, who, f"{model.name}:{operation.name}", needs)
            if spend:
                await self.gate.spend(request, who, operation)
        try:
            await call.check_unenforced(handler, unenforced)
            said = await handler(call) or {}
        except VaultClosed as error:  # no retry can help
            raise errors.invalid(
                f"The cluster cannot encrypt or decrypt values: {error}", errors.VAULT_CLOSED
            ) from None
        return answer(operation.output, said) if operation.output is not None else {}, _warn(
            call, rights, self._warned
        )

    def _api_of(self, who: Principal) -> Api:
        if who is ROOT or who is ANONYMOUS:
            return self.api
        return replace(self.api, journal=JournalOf(self.api.journal, who.label))

    async def _reset(self, request: Request, who: Principal) -> Reply:
        who.require([Need("synod:Reset")], self.api.settings.account)
        if not self.api.settings.allow_reset:
            raise ApiError("AccessDeniedException", "Reset is disabled; start the API with --allow-reset.")
        await self.gate.spend(request, who)
        await reset(self._api_of(who))
        return Reply(b"{}", 200, "application/json")


def _not_served(model: Model, operation: Operation) -> ApiError:
    return errors.unsupported(not_supported(model.signing_name, operation.name))


def _warn(call: Call[Any], rights: Needs[Any], logged: deque[str]) -> list[str]:
    """Log a call's warnings, with the resource that it acts on, and return them.

    One about a definition is logged once, not for each of its tasks. ``logged``: the latest of those.
    """
    warnings = [f"{name} {text}" for name, text in islice(call.warnings.items(), WARNINGS_MAX)]
    for warning in warnings:
        if warning.startswith(("taskDefinition ", "jobDefinition ")):
            if warning in logged:
                continue
            logged.append(warning)
        resource = next((need.resource for need in rights(call)), "*")
        call.api.log.warning("api.parameter_warning", call=call.operation, resource=resource, reason=warning)
    return warnings


def _with(reply: Reply, headers: Mapping[str, str]) -> Reply:
    return replace(reply, headers={**headers, **reply.headers})


def refusal(status: int, why: str) -> Reply:
    """Return the reply to a request that could not be read."""
    return _with(text(why, status), {"x-amzn-requestid": str(uuid.uuid4())})
