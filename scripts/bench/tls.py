"""TLS for the loads. Each side's client identity is a directory as Synod's are; None means plaintext."""

import ssl
from pathlib import Path

import grpc
import grpc.aio

from journal.security.authority import Authority, new_key, write_identity
from journal.security.credentials import OWN, TRUSTED
from journal.security.identity import Role, identity

OPTIONS = [("grpc.max_receive_message_length", -1)]


def self_signed(folder: Path) -> Path:
    """Create a CA and one certificate for 127.0.0.1, with the same kind of key as a Synod node's."""
    authority, (private, public) = Authority.new("bench"), new_key()
    certificate = authority.sign(identity("bench", Role.NODE, "1"), public, ["127.0.0.1"])
    write_identity(folder, private, certificate, [authority.pem])
    return folder


def channel(endpoint: str, folder: Path | None) -> grpc.Channel:
    if folder is None:
        return grpc.insecure_channel(endpoint, OPTIONS)
    return grpc.secure_channel(endpoint, _credentials(folder), OPTIONS)


def aio_channel(endpoint: str, folder: Path | None) -> grpc.aio.Channel:
    if folder is None:
        return grpc.aio.insecure_channel(endpoint, OPTIONS)
    return grpc.aio.secure_channel(endpoint, _credentials(folder), OPTIONS)


def context(folder: Path | None) -> ssl.SSLContext | None:
    """Return a client's context. Unlike Synod's own, it allows TLS 1.2, the newest that etcd 3.4 speaks."""
    if folder is None:
        return None
    client = ssl.create_default_context(cafile=folder / TRUSTED)
    client.load_cert_chain(folder / OWN)
    client.set_alpn_protocols(["h2"])
    return client


def server_credentials(folder: Path) -> grpc.ServerCredentials:
    own, trusted = ((folder / name).read_bytes() for name in (OWN, TRUSTED))
    return grpc.ssl_server_credentials([(own, own)], trusted, require_client_auth=True)


def _credentials(folder: Path) -> grpc.ChannelCredentials:
    own, trusted = ((folder / name).read_bytes() for name in (OWN, TRUSTED))
    return grpc.ssl_channel_credentials(trusted, own, own)
