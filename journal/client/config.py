"""Client settings and their validation."""

from dataclasses import field, fields

from journal.limits import Limits
from journal.util.lazy import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientConfig:
    """Settings of one client. The defaults suit a cluster in one data centre."""

    timeout_s: float = 10.0
    """Default timeout of a whole call, retries included."""
    attempt_timeout_s: float = 3.0
    """Timeout of one attempt at one node, after which another node is tried. It doubles (up to four times
    this value) for a request that timed out, so that a slow cluster is not flooded with retries."""
    waits_for_transfers: bool = False
    """Pause a read's ``timeout_s`` and ``attempt_timeout_s`` while large messages arrive from its node at 4
    kB/s or more. This suits a low-bandwidth link, but may delay a failover. It has no effect on grpcio."""

    messages_inflight_max: int = 8
    """Limit on batches of offers in flight. Offers made meanwhile wait, and form the next batch."""
    message_offers_max: int = 4_096
    """Offers per message; must not exceed the nodes' ``batch_offers_max``."""
    message_bytes_max: int = 2 * 1024 * 1024 - 1024
    """Bytes per message; must not exceed the nodes' ``batch_bytes_max``, less the batch header."""
    limits: Limits = field(default_factory=Limits)
    """The nodes' limits, for the checks that the client makes before sending (``offer_bytes_max``)."""

    backoff_min_s: float = 0.01
    backoff_max_s: float = 0.25
    """Bounds of the exponential backoff while no node is available; each delay is jittered to 50 to 100 %.
    The maximum also bounds how long a client takes to notice that an election has ended."""
    overload_delay_max_s: float = 2.0
    """Maximum backoff after ``Overloaded``; the minimum is the delay that the node requests."""

    conflict_attempts_max: int = 64
    """Maximum number of times that ``transact`` runs its function when it meets conflicts."""

    members_interval_s: float = 10.0
    """How often a client refreshes the member list, so that it finds newer nodes when its original endpoints
    are gone. It does so even if it makes no calls. The first refresh comes within two seconds."""

    replaced_after_s: float = 10.0
    """If a known node now belongs to another cluster, and no node of the client's cluster responds for this
    long, the cluster counts as replaced and calls raise ``WrongCluster``."""

    tail_progress_interval_s: float = 1.0
    """Interval between the progress messages that a node sends on an idle tail."""
    tail_silence_max_s: float = 4.0
    """A tail that receives nothing for this long moves to another node."""
    tail_idle_check_s: float = 5.0
    """A tail without commits for this long reads the journal's current revision. If its node does not reach
    that revision, the node is partitioned without knowing it, and the tail moves to another."""
    renews_identity: bool = False
    """Renew the identity's certificate in the background, and follow a rotation of the CA. For long-running
    programs; they need write access to the identity's directory."""
    is_quiet: bool = False
    """Low-traffic mode, for a program that runs on every machine. The client reads, tails and renews leases
    at a follower, and an idle tail gets a progress message only every two minutes. With hundreds of such
    clients, timeouts and backoffs grow with their number."""

    def validate(self) -> None:
        """Raise ``ValueError``, naming the field, if a setting is invalid."""
        self.limits.validate()
        for item in fields(self):
            if (
                item.name not in ("limits", "renews_identity", "is_quiet", "waits_for_transfers")
                and not getattr(self, item.name) > 0
            ):
                raise ValueError(f"{item.name} must be positive, not {getattr(self, item.name)!r}")
        if self.backoff_min_s > self.backoff_max_s:
            raise ValueError("backoff_min_s must not exceed backoff_max_s")
        if self.tail_silence_max_s <= self.tail_progress_interval_s:
            raise ValueError("tail_silence_max_s must exceed tail_progress_interval_s")
        if self.message_offers_max > self.limits.batch_offers_max:
            raise ValueError("message_offers_max must not exceed limits.batch_offers_max")
        if self.message_bytes_max > self.limits.batch_bytes_max:
            raise ValueError("message_bytes_max must not exceed limits.batch_bytes_max")
