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

lazy from journal.paxos.config import PaxosConfig, PeerProgress, Recovered, Role
lazy from journal.paxos.core import Paxos
lazy from journal.paxos.effects import Effects
lazy from journal.paxos.membership import Member, Membership
lazy from journal.paxos.membership_history import MembershipHistory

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
