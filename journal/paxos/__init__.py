"""Multi-Paxos as a state machine with no I/O, clock or threads. PURE.

The caller, or *shell* (``journal.node``, or a test harness), feeds messages and time into ``Paxos`` and
executes the ``Effects`` that it returns. Start at ``core.py``: it shows where promises and accepted values
become durable, and how reads become linearizable. ``docs/concepts/protocol.md`` lists the messages.

* ``core``: dispatches messages to ``acceptor``, ``election`` (pre-vote, phase 1), ``leader`` (phase 2),
  ``learner`` (chosen prefix), ``reads`` (read index) and ``commit_watch`` (slow-leader detection).
* ``effects``, ``outbox``: the core's output, and the order of writes and sends. ``messages``: peer messages.
* ``membership``, ``membership_history``, ``quorum``: the voters of each slot. ``changes``, ``relocation``:
  membership and address changes.
* ``config``: settings and recovered state. ``timeouts``: adaptive timeouts.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from journal.util.lazy import lazy_exports

if TYPE_CHECKING:
    from journal.paxos.config import PaxosConfig, PeerProgress, Recovered, Role
    from journal.paxos.core import Paxos
    from journal.paxos.effects import Effects
    from journal.paxos.membership import Member, Membership
    from journal.paxos.membership_history import MembershipHistory
else:
    __getattr__ = lazy_exports(
        __name__,
        {
            "journal.paxos.config": ["PaxosConfig", "PeerProgress", "Recovered", "Role"],
            "journal.paxos.core": ["Paxos"],
            "journal.paxos.effects": ["Effects"],
            "journal.paxos.membership": ["Member", "Membership"],
            "journal.paxos.membership_history": ["MembershipHistory"],
        },
    )

__all__ = [
    "Effects",
    "Member",
    "Membership",
    "MembershipHistory",
    "Paxos",
    "PaxosConfig",
    "PeerProgress",
    "Recovered",
    "Role",
]
