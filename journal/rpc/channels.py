"""grpcio's channel and server options, and related transport constants, each with its rationale."""

import socket

Options = list[tuple[str, int | str]]

MESSAGE_SLACK_BYTES = 1024 * 1024
"""Allowance by which a gRPC message may exceed the largest batch: framing, ids, requests for receipts."""

CLIENT_MESSAGE_BYTES_MAX = 3 * 1024 * 1024
"""The largest request: Limits.batch_bytes_max plus the slack. Peers split larger messages."""

KEEPALIVE_TIME_MS = 2_000
KEEPALIVE_TIMEOUT_MS = 2_000
"""A peer or client whose host fails silently is detected within the keepalive time plus this timeout."""

CONNECTION_IDLE_MS = 30_000
"""grpcio's server closes a connection that has had no call for one to two such periods. A client that still
needs it reconnects at its next call."""
SLOW_PING_TIMEOUT_MS = 30_000
"""The ping timeout of nodes. A ping queues behind large messages, which take long on a slow link. A dead host
is still detected within the keepalive timeout, which grpcio also sets as the socket's TCP_USER_TIMEOUT."""

_COMMON: Options = [
    ("grpc.enable_http_proxy", 0),  # ignore any http_proxy in the environment
    ("grpc.keepalive_time_ms", KEEPALIVE_TIME_MS),
    ("grpc.keepalive_timeout_ms", KEEPALIVE_TIMEOUT_MS),
    # Without this option, an unanswered ping closes a connection only after a minute (measured
    # with grpcio 1.85), regardless of the keepalive timeout.
    ("grpc.http2.ping_timeout_ms", KEEPALIVE_TIMEOUT_MS),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
    # Use a fixed window: the pings that would size it time out behind large messages on a slow link.
    ("grpc.http2.bdp_probe", 0),
]


def channel_options() -> Options:
    """Return the options of a channel to a node, for both clients and peers."""
    return [
        *_COMMON,
        # Reconnect to a restarted node within a second. The "min" option is the timeout of
        # one connection attempt, not a backoff.
        ("grpc.initial_reconnect_backoff_ms", 100),
        ("grpc.min_reconnect_backoff_ms", 2_500),
        ("grpc.max_reconnect_backoff_ms", 500),
        # Do not inherit another channel's backoff.
        ("grpc.use_local_subchannel_pool", 1),
        ("grpc.http2.lookahead_bytes", 4 * 1024 * 1024),
        ("grpc.max_receive_message_length", -1),  # the node bounds the size of its responses
        ("grpc.max_send_message_length", -1),
        ("grpc.enable_retries", 0),  # the caller decides whether to retry
    ]


def tolerate_slow_links(options: Options) -> Options:
    """Return ``options`` with the ping timeout of nodes."""
    return list((dict(options) | {"grpc.http2.ping_timeout_ms": SLOW_PING_TIMEOUT_MS}).items())


def server_options(request_bytes_max: int, streams_max: int, sockets_max: int, calls_max: int) -> Options:
    """Return the options of a node's grpcio server. ``streams_max`` is per connection."""
    return [
        *tolerate_slow_links(_COMMON),
        ("grpc.http2.lookahead_bytes", 1024 * 1024),
        ("grpc.http.overload_protection", 0),  # it would refuse some of a client's pipelined calls at random
        ("grpc.so_reuseport", 0),  # otherwise a second node on the same port would start, and share it
        ("grpc.max_receive_message_length", request_bytes_max),
        ("grpc.max_send_message_length", -1),
        ("grpc.max_metadata_size", 16 * 1024),
        ("grpc.max_concurrent_streams", streams_max),
        ("grpc.max_allowed_incoming_connections", sockets_max),
        ("grpc.server_handshake_timeout_ms", 5_000),
        ("grpc.max_connection_idle_ms", CONNECTION_IDLE_MS),
        # By default grpcio cancels calls at random once 1,000 wait. Let the dispatcher's limit apply first.
        ("grpc.server.max_pending_requests", 2 * calls_max),
        ("grpc.server.max_pending_requests_hard_limit", 2 * calls_max),
        ("grpc.http2.max_ping_strikes", 0),  # idle clients ping every KEEPALIVE_TIME_MS
    ]


def enable_keepalive(connected: socket.socket) -> None:
    """Enable TCP keepalive, so that the kernel detects a dead remote host as quickly as grpcio would."""
    connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for option, value in (
        ("TCP_USER_TIMEOUT", KEEPALIVE_TIME_MS + KEEPALIVE_TIMEOUT_MS),
        ("TCP_KEEPIDLE", KEEPALIVE_TIME_MS // 1_000),
        ("TCP_KEEPINTVL", 1),
        ("TCP_KEEPCNT", KEEPALIVE_TIMEOUT_MS // 1_000),
    ):
        if hasattr(socket, option):
            connected.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)
