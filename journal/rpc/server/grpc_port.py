"""A node's main port by gRPC's own server: plain, as it can neither tell who calls nor speak both tongues."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any

import grpc
import grpc.aio
from google.protobuf.message import Message
from grpc_health.v1 import health_pb2_grpc  # type: ignore[import-untyped]
from grpc_reflection.v1alpha import reflection  # type: ignore[import-untyped]

from journal.errors import InvalidRequest
from journal.open_files import allowed
from journal.rpc import methods
from journal.rpc.channels import server_options
from journal.rpc.methods import Method
from journal.rpc.server import generic, grpc_crowding
from journal.rpc.server.direct_port import DuplexHandler, Handler, StreamHandler
from journal.rpc.server.edge import Context, Conversation, Edge, GrpcConversation
from journal.rpc.server.health import Health
from journal.rpc.server.peers import Peers
from journal.rpc.server.submissions import Submissions

_STOP_GRACE_S = 1.0
CONNECTIONS_SHARE = 1 / 4
"""Of the process's budget of connections (``journal.open_files``)."""


class GrpcPort:
    """See the module."""

    def __init__(self, edge: Edge, health: Health, request_bytes_max: int) -> None:
        self._edge = edge
        self._health = health
        self._watching: asyncio.Task[None] | None = None
        self._connections_max = connections_max = allowed(edge.limits.grpc_connections_max, CONNECTIONS_SHARE)
        options = server_options(request_bytes_max, edge.limits.streams_per_connection_max, connections_max)
        self._server = grpc.aio.server(options=options)

    async def start(self, listen: str, handlers: tuple[grpc.GenericRpcHandler, ...]) -> int:
        """Serve; return the port's number. Raises ``RuntimeError`` where it cannot be had."""
        self._server.add_generic_rpc_handlers(handlers)
        health_pb2_grpc.add_HealthServicer_to_server(self._health, self._server)
        reflection.enable_server_reflection(generic.SERVICES, self._server)
        port = self._server.add_insecure_port(listen)
        await self._server.start()
        self._watching = asyncio.create_task(grpc_crowding.watch(port, self._connections_max, self._edge.log))
        return port

    async def aclose(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.wait([self._watching])
        await self._server.stop(_STOP_GRACE_S)

    # -- the table of handlers --------------------------------------------------------------

    def handlers(
        self,
        submissions: Submissions,
        unary: Mapping[Method, Handler],
        streams: Mapping[Method, StreamHandler],
        duplex: Mapping[Method, DuplexHandler],
        peers: Peers,
    ) -> tuple[grpc.GenericRpcHandler, ...]:
        served: dict[Method, Callable[..., Any]] = {
            methods.SUBMIT_ONCE: self._unary_call(methods.SUBMIT_ONCE, submissions.once),
            methods.EXCHANGE: peers.serve_grpc,
            **{method: self._unary_call(method, handler) for method, handler in unary.items()},
            **{method: self._server_stream(method, handler) for method, handler in streams.items()},
            **{method: self._duplex(handler) for method, handler in duplex.items()},
        }
        assert served.keys() == set(methods.ALL)
        by_service: dict[str, dict[str, grpc.RpcMethodHandler[Any, Any]]] = {}
        for method, handler in served.items():
            by_service.setdefault(method.service, {})[method.name] = _method_handler(method, handler)
        return tuple(
            grpc.method_handlers_generic_handler(name, handlers) for name, handlers in by_service.items()
        )

    def _unary_call(self, method: Method, handler: Handler) -> Callable[..., Awaitable[Message]]:
        async def call(_requests: AsyncIterator[Any], context: Context) -> Message:
            async def answer() -> Message:
                conversation = GrpcConversation(context)
                return await handler(await self._request(method, conversation), conversation.caller)

            return await self._edge.guarded(context, answer)

        return call

    def _server_stream(self, method: Method, handler: StreamHandler) -> Callable[..., Awaitable[None]]:
        async def call(_requests: AsyncIterator[Any], context: Context) -> None:
            async def answer() -> None:
                conversation = GrpcConversation(context)
                await handler(await self._request(method, conversation), conversation)

            await self._edge.guarded(context, answer)

        return call

    async def _request(self, method: Method, conversation: Conversation) -> Any:
        """Return the request of a call that takes one. Raises ``InvalidRequest``, ``PermissionDenied``."""
        request = await self._edge.read(conversation)
        if request is None:
            raise InvalidRequest("request", "must be one message, got none")
        self._edge.check_allowed(conversation.caller, method, request)
        return request

    def _duplex(self, handler: DuplexHandler) -> Callable[..., Awaitable[None]]:
        async def call(_requests: AsyncIterator[Any], context: Context) -> None:
            await self._edge.guarded(context, lambda: handler(GrpcConversation(context)))

        return call


def _method_handler(method: Method, handler: Callable[..., Any]) -> grpc.RpcMethodHandler[Any, Any]:
    # All take a stream of requests, also where there is to be one: gRPC leaves a call without any unanswered.
    make: Any = (
        grpc.stream_stream_rpc_method_handler
        if method.server_streams
        else grpc.stream_unary_rpc_method_handler
    )
    # Tails hand out bytes that are encoded already.
    made: grpc.RpcMethodHandler[Any, Any] = make(
        handler,
        request_deserializer=method.decode_request,
        response_serializer=None if method is methods.TAIL else methods.encode,
    )
    return made
