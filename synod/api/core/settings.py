"""Every setting of an API process, documented, and checked in one place."""

import re
from dataclasses import fields

from journal.security.access import TLS_CHOICES
from journal.util.endpoints import host_port
from journal.util.lazy import dataclass

ACCOUNT_DEFAULT = "123456789012"
EXEC_PATH, LOGS_PATH = "/_synod/exec", "/_synod/logs"
IMAGE_PATH = "/_synod/image"
FILES_PATH = "/_synod/files"
REGION_DEFAULT = "us-east-1"

_REGION = re.compile(r"[a-z0-9-]{1,32}")

USER_SHARE = 4
CONNECTIONS_SHARE, EVENT_READERS_SHARE = 0.25, 0.5
"""Of the process's budget of connections (``journal.util.open_files``)."""


@dataclass(frozen=True, slots=True, kw_only=True)
class ApiSettings:
    """Settings of one API process. ``validate`` checks them."""

    listen: str = "127.0.0.1:8400"
    """Where it serves, ``host:port``. Port 0: any free one."""
    region: str = REGION_DEFAULT
    """The region of answers to requests that are not signed for one."""
    account: str = ACCOUNT_DEFAULT
    allow_reset: bool = False
    """Whether ``POST /_synod/reset`` deletes everything. For test suites."""
    verify_signatures: bool = False
    """Whether SigV4 signatures are required: the same as ``auth="require"``."""
    auth: str | None = None
    """Who is heard without an access key, in the words of ``synod.api.auth.gate.Auth``. None: whoever may
    come plain."""
    user_requests_per_s: float = 100.0
    """What one user or task may ask for in the long run; five seconds' worth may come at once."""
    local_reads: bool = False
    """Whether reads are answered from the local replica as it stands. False: only once it stands where
    the journal stood when the request came, so that a write through any other process is seen."""

    heartbeat_s: float = 3_600.0
    """How long a container instance that was registered through the API, with no agent of Synod's behind
    it, counts as connected without a word from it (DiscoverPollEndpoint, Submit…, registering again)."""

    body_bytes_max: int = 1024 * 1024
    log_events_bytes_max: int = 4 * 1024 * 1024
    """The body of PutLogEvents: JSON's escapes make it larger than its batch."""
    send_message_bytes_max: int = 4 * 1024 * 1024
    """The same for SendMessage and its batch."""
    job_bytes_max: int = 4 * 1024 * 1024
    """The body of a command that brings a job."""
    connections_max: int = 1_024
    """Open at once. A further one replaces an idle one; if all are busy its request gets 503."""
    event_readers_max: int = 10_000
    """Readers of the event stream. Their connections come on top of ``connections_max``."""
    requests_inflight_max: int = 256
    """Requests that are served at once; past it comes ThrottlingException, which clients retry."""
    request_timeout_s: float = 20.0
    """How long a request may take to come, to be served, and its answer to be read: so long each."""
    keep_alive_s: float = 75.0
    """How long an idle connection is kept: longer than clients keep theirs in a pool."""
    graceful_s: float = 5.0
    """How long requests that are being served may still take when the process is told to stop."""
    token_keep_s: float = 24 * 3_600.0
    """How long a clientToken of RunTask is remembered."""
    stopped_keep_s: float = 3 * 3_600.0
    """How long stopped tasks of instances without an agent of Synod's are kept. At least an hour is usual."""
    deleted_keep_s: float = 3_600.0
    """How long a deleted service, instance or cluster can still be described once nothing refers to it."""
    sweep_interval_s: float = 60.0
    """How often expired records are deleted."""

    @property
    def user_inflight_max(self) -> int:
        """How many of the requests that are served at once may be one user's."""
        return max(1, self.requests_inflight_max // USER_SHARE)

    def validate(self) -> None:
        """Raise ValueError that names the setting that is wrong."""
        if self.auth not in (None, *TLS_CHOICES):
            raise ValueError(f"auth {self.auth!r} is not one of {', '.join(TLS_CHOICES)}")
        if self.verify_signatures and self.auth not in (None, "require"):
            raise ValueError(f"verify_signatures contradicts auth {self.auth!r}")
        if not re.fullmatch(r"\d{12}", self.account):
            raise ValueError(f"account {self.account!r} is not 12 digits")
        if not _REGION.fullmatch(self.region):
            raise ValueError(f"region {self.region!r} is invalid; example: {REGION_DEFAULT}")
        for item in fields(self):
            value = getattr(self, item.name)
            if isinstance(value, (int, float)) and not isinstance(value, bool) and not value > 0:
                raise ValueError(f"{item.name} must be positive, not {value!r}")
        if not 0.5 <= self.heartbeat_s <= 24 * 3_600:
            raise ValueError(f"heartbeat_s {self.heartbeat_s:g} must be between 0.5 and 86400")
        try:
            host_port(self.listen)
        except ValueError as error:
            raise ValueError(f"listen {error}") from None
