"""Connects to an agent on another machine over TLS, and verifies that it is the intended one."""

import ssl

import trio

from agent.net.keepalive import notice_loss
from cluster.peers import SPEAKS_PLAIN, check_peer
from cluster.peers import AgentAway as AgentAway
from journal.security.access import Access
from journal.security.credentials import Credentials, host_name_of
from journal.security.identity import Role
from journal.util.endpoints import host_of, host_port

OPEN_S_MAX = 10.0


async def connect(access: Access | None, address: str, instance: str) -> trio.abc.Stream:
    """Return a connection to an instance's agent; without ``access``, in plaintext. Raises ``AgentAway``."""
    peer = f"the agent of instance {instance}"
    if not address:
        raise AgentAway(f"{peer} has no port: it runs with --logs off")
    if access is not None:
        return await reach(access.credentials, address, instance)
    try:
        with trio.fail_after(OPEN_S_MAX):
            stream = await trio.open_tcp_stream(*host_port(address))
    except (OSError, ValueError, trio.TooSlowError) as error:
        raise AgentAway(f"{peer} at {address} cannot be reached: {str(error) or 'timeout'}") from None
    notice_loss(stream)
    return stream


async def reach(credentials: Credentials, address: str, instance: str) -> trio.SSLStream[trio.SocketStream]:
    """Return a connection to the agent of a container instance. Raises ``AgentAway``."""
    where = f"the agent of container instance {instance} at {address}"
    try:
        with trio.fail_after(OPEN_S_MAX):
            plain = await trio.open_tcp_stream(host_of(address), int(address.rpartition(":")[2]))
            notice_loss(plain)
            context = credentials.client_context()
            stream = trio.SSLStream(plain, context, server_hostname=host_name_of(Role.AGENT))
            try:
                await stream.do_handshake()
                check_peer(stream.getpeercert(), Role.AGENT, instance)
            except BaseException:
                await trio.aclose_forcefully(plain)
                raise
            return stream
    except trio.TooSlowError:
        raise AgentAway(f"{where} does not answer") from None
    except OSError as error:
        raise AgentAway(f"{where} cannot be reached: {error.strerror or error}") from None
    except ValueError, OverflowError:
        raise AgentAway(f"{where} cannot be reached: that is not HOST:PORT") from None
    except trio.BrokenResourceError as error:
        raise AgentAway(f"{where}: {why_broken(error)}") from None


def why_broken(error: BaseException) -> str:
    """Return what ended a connection by TLS, in words."""
    cause = error.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError):
        return f"its certificate is not trusted: {cause.verify_message}"
    if isinstance(cause, ssl.SSLError) and cause.reason == "WRONG_VERSION_NUMBER":
        return SPEAKS_PLAIN
    if isinstance(cause, ssl.SSLError) and "ALERT" in (cause.reason or ""):
        return f"it does not accept this identity: {cause.reason.lower().replace('_', ' ')}"
    return "the connection was lost"
