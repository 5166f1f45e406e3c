"""The standard gRPC services used by generic tools such as grpcurl and load balancers: health, reflection."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from typing import Any

from grpc_health.v1 import health, health_pb2  # type: ignore[import-untyped]
from grpc_reflection.v1alpha import reflection, reflection_pb2  # type: ignore[import-untyped]

from journal.rpc import methods
from journal.rpc.methods import Method
from journal.rpc.server.edge import BidiStream, Edge

HEALTH_CHECK = Method(
    health.SERVICE_NAME, "Check", health_pb2.HealthCheckRequest, health_pb2.HealthCheckResponse
)
HEALTH_WATCH = Method(
    health.SERVICE_NAME,
    "Watch",
    health_pb2.HealthCheckRequest,
    health_pb2.HealthCheckResponse,
    server_streams=True,
)
REFLECTION = Method(
    reflection.SERVICE_NAME,
    "ServerReflectionInfo",
    reflection_pb2.ServerReflectionRequest,
    reflection_pb2.ServerReflectionResponse,
    True,
    True,
)
ALL = (HEALTH_CHECK, HEALTH_WATCH, REFLECTION)
SERVICES = tuple(dict.fromkeys(method.service for method in (*methods.ALL, *ALL)))
"""The services listed by reflection, besides those of a dialect."""


def reflection_handler(edge: Edge, services: Iterable[str]) -> Callable[[BidiStream], Awaitable[None]]:
    """Return the handler for ``REFLECTION`` streams."""
    servicer = reflection.aio.ReflectionServicer(services)

    async def reflect(stream: BidiStream) -> None:
        async def requests() -> AsyncIterator[Any]:
            while (request := await edge.read(stream)) is not None:
                edge.check_allowed(stream.caller, REFLECTION, request)
                yield request

        async for reply in servicer.ServerReflectionInfo(requests(), None):
            await stream.write(reply)

    return reflect
