"""A journal node: runs the Paxos core (``journal.paxos``) against a disk, a network and a clock.

``node`` is the API, ``loop`` the event loop, ``config`` the settings and ``report`` the status. ``parts``
wires the components, ``inbox`` queues peer messages, and ``trio_driver`` runs the loop in simulations.

* ``applications``: quotas, and the end of a revoked identity's leases.
* ``disk``: group commit, recovery, snapshots, free space and background maintenance.
* ``fold``: applies chosen entries to the key space, feeds tails, and decides when to compact.
* ``lease``: the leader's lease deadlines, renewal and expiry.
* ``membership``: leader state, leadership transfer, membership changes and peer incarnations.
* ``requests``: forwarding to the leader, duplicate checks, and the leader's own proposals.

Three guarantees, and where to read them:

* **A promise is synced before it is sent.** ``NodeLoop.drain`` gives the core's records, and the Promise and
  Accepted messages that depend on them, to ``disk.writer``, which releases the messages after the fsync.
* **Reads are linearizable** by the read-index protocol, which uses no clock: ``Node.read_barrier``.
* **A lease cannot expire early.** Its TTL restarts at every election, and a renewal is acknowledged only
  after a quorum has confirmed the leader. ``lease.clock`` has the rules, and what they assume of clocks.
"""

from journal.node.config import NodeConfig
from journal.node.node import Node
from journal.node.trio_driver import TrioClock

__all__ = ["Node", "NodeConfig", "TrioClock"]
