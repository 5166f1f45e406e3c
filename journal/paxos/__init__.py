"""Agreement on the value of each slot: Multi-Paxos without I/O, time or threads. PURE.

A shell (``journal.node``, or a test's harness) feeds ``Paxos`` with messages and time and
carries out its ``Effects`` in the order that ``effects.py`` demands. Start reading at
``core.py``; ``docs/concepts/protocol.md`` has the terms and the table of messages.

* ``core``: one node, as a function of messages and time. Its parts: ``acceptor``, ``election``, ``leader``,
  ``learner``, ``reads``, ``commit_watch``.
* ``effects``, ``outbox``: what it wants done, in which order. ``messages``: what nodes say to each other.
* ``membership``, ``membership_history``, ``quorum``: who rules which slot. ``changes``, ``relocation``:
  how that changes.
* ``config``: what the core is told at its start. ``timeouts``: how its waits adapt.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from journal.lazy import lazy_exports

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
