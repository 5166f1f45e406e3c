"""Mutual TLS on grpcio: channels and server credentials for an identity, and the identity at the remote end.

grpcio's channels do not fall back to plaintext, and keep the certificate that they were created with.
"""

import base64
import json
from collections.abc import Callable, Iterator
from typing import Any

import grpc
from grpc._cython import cygrpc  # type: ignore[attr-defined]
lazy from cryptography import x509

from journal.connection import NotTrusted
from journal.rpc.channels import channel_options, tolerate_slow_links
from journal.security.access import Access
from journal.security.credentials import CredentialsUnusable, PemFiles, caller_by, host_name_of
from journal.security.identity import Role
from journal.security.policy import Caller


def client_files(access: Access | None) -> PemFiles | None:
    """Return the files to open a channel with; None for plaintext. Raises ``NotTrusted``."""
    try:
        return access.credentials.unexpired().pem_files() if access is not None else None
    except CredentialsUnusable as error:
        raise NotTrusted(str(error)) from None


def open_channel(api: Any, target: str, files: PemFiles | None, *, to_peer: bool = False) -> Any:
    """Return a channel to a node. ``api`` is ``grpc`` for a blocking channel, or ``grpc.aio``."""
    options = tolerate_slow_links(channel_options()) if to_peer else channel_options()
    if files is None:
        return api.insecure_channel(target, options=options)
    credentials = grpc.ssl_channel_credentials(files.trusted, files.own, files.own)
    role_check = ("grpc.ssl_target_name_override", host_name_of(Role.NODE))
    return api.secure_channel(target, credentials, options=[*options, role_check])


def server_credentials(current_files: Callable[[], PemFiles]) -> grpc.ServerCredentials:
    """Return credentials that require a client certificate. Each handshake uses the current files."""
    loaded = current_files()

    def configuration() -> grpc.ServerCertificateConfiguration:
        return grpc.ssl_server_certificate_configuration([(loaded.own, loaded.own)], loaded.trusted)

    def reload() -> Any:
        nonlocal loaded
        previous, loaded = loaded, current_files()
        return None if loaded == previous else configuration()  # None keeps the present one

    return grpc.dynamic_ssl_server_credentials(configuration(), reload, require_client_authentication=True)


def read_certificate(pem: bytes, address: str) -> tuple[Caller, float]:
    """Return the owner of a certificate that grpcio has verified, and the Unix time at which it expires."""
    certificate = x509.load_pem_x509_certificate(pem)
    names = [
        ("URI", uri)
        for extension in certificate.extensions
        if isinstance(extension.value, x509.SubjectAlternativeName)
        for uri in extension.value.get_values_for_type(x509.UniformResourceIdentifier)
    ]
    fields = {"serialNumber": f"{certificate.serial_number:x}", "subjectAltName": names}
    return caller_by(fields, address), certificate.not_valid_after_utc.timestamp()


def server_certificate(target: str) -> bytes | None:
    """Return the certificate (PEM) of the server to which the only channel with this target is connected.

    A node must know which peer it writes to, and whether that peer is revoked. grpcio shows a server's
    certificate to its client only through channelz; these are the calls that grpcio-channelz wraps.
    """
    try:
        channel = next(channel for channel in _channels() if channel["data"]["target"] == target)
        for reference in channel["subchannelRef"]:
            subchannel = json.loads(cygrpc.channelz_get_subchannel(int(reference["subchannelId"])))
            for socket_reference in subchannel["subchannel"].get("socketRef", ()):
                connected = json.loads(cygrpc.channelz_get_socket(int(socket_reference["socketId"])))
                return base64.b64decode(connected["socket"]["security"]["tls"]["remoteCertificate"])
    except StopIteration, KeyError, ValueError:  # the connection has closed meanwhile
        pass
    return None


def _channels() -> Iterator[dict[str, Any]]:
    first_id = 0
    while channels := json.loads(cygrpc.channelz_get_top_channels(first_id)).get("channel"):
        yield from channels
        first_id = int(channels[-1]["ref"]["channelId"]) + 1
