"""Calls to a node that requires client certificates."""

import grpc
import grpc.aio
import pytest

from journal.rpc import bridge, methods
from journal.rpc.channels import channel_options
from journal.security.credentials import host_name_of
from journal.security.identity import Role


def channel(endpoint, who, trusted=b""):
    """Return a TLS channel of a stock gRPC client."""
    key = chain = None
    if who is not None:
        own = (who.folder / "identity.pem").read_bytes()
        at = own.index(b"-----BEGIN CERT")
        key, chain, trusted = own[:at], own[at:], trusted or (who.folder / "trusted.pem").read_bytes()
    name = ("grpc.ssl_target_name_override", host_name_of(Role.NODE))
    secret = grpc.ssl_channel_credentials(trusted, key, chain)
    return grpc.aio.secure_channel(endpoint, secret, options=[*channel_options(), name])


async def call(where, method, request):
    """Make a unary call, from trio."""

    async def ask():
        made = where.unary_unary(
            method.path, request_serializer=methods.encode, response_deserializer=method.decode_reply
        )
        return await made(request, timeout=10)

    return await bridge.host().run(ask)


async def refused(where, method, request):
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call(where, method, request)
    return caught.value
