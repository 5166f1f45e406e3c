"""The journal's client library. ``connect`` opens a client and returns its ``Journal``.

* ``journal``: the public API. ``config``: settings. ``errors``: exceptions that only a client raises.
* ``submitter``, ``pending``, ``send_window``: batch offers and retry them by id, for exactly-once commits.
* ``router``: leader discovery, failover, retry pacing, and the highest revision seen.
* ``reads``, ``get_batching``, ``tails``, ``leases``: the implementation of each. ``expiry``: TTLs.
* ``transactions``: one run of a transaction. ``transacting``: its reruns. ``turns``: their order.
* ``fences``: the conditions that a lock adds to the writes in its block.
* ``quiet``: the low-traffic mode of agents. ``spare``: a second connection for late keep-alives.
* ``replica``: a live local copy of part of the key space. ``snapshots``: downloads all of it, for a backup.
* ``members``: member discovery and membership changes. ``leader``: other leader-only requests.
* ``background``: tasks that last as long as a tail, a replica or a lease.
* ``reachability``, ``cert_renewal``: outage logging and certificate renewal, for long-running processes.
* ``client_thread``, ``handover``, ``portal``, ``facade``: for ``journal.aio`` and ``journal.sync``, the
  client in a thread, calls into it, their callers' side, and its methods. ``caller``: what transactions need.
* ``run``: ``trio.run`` with gRPC in the same thread.

Nothing here imports grpc: nodes are reached through ``journal.connection``.
"""

import logging

from journal.client.config import ClientConfig
from journal.client.errors import LeaseLost, OfferId, OfferRejected, OffersUnresolved, OfferUnknown
from journal.client.journal import Journal, connect
from journal.client.leases import Lease
from journal.client.router import Counters
from journal.client.run import run
from journal.client.tails import SnapshotPage, Tail
from journal.client.transactions import Transaction
from journal.connection import LINEARIZABLE, LOCAL, Consistency, TailMessage, at_least
from journal.errors import JournalError, Overloaded, Unavailable

logging.getLogger("journal.client").addHandler(logging.NullHandler())  # silent unless logging is configured

__all__ = [
    "LINEARIZABLE",
    "LOCAL",
    "ClientConfig",
    "Consistency",
    "Counters",
    "Journal",
    "JournalError",
    "Lease",
    "LeaseLost",
    "OfferId",
    "OfferRejected",
    "OfferUnknown",
    "OffersUnresolved",
    "Overloaded",
    "SnapshotPage",
    "Tail",
    "TailMessage",
    "Transaction",
    "Unavailable",
    "at_least",
    "connect",
    "run",
]
