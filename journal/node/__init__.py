"""One node of the journal: its turns, and the parts that they are made of.

* ``node``: the turns, and the node's face. ``config``: its settings. ``on_trio``: who gives it its turns in
  simulations.
* ``writer``, ``folding``, ``backlog``: what is made durable, and what was chosen on its way into the space.
* ``tails``, ``watches``: commits for any number of tails.
* ``standing``, ``members``, ``pending_change``, ``commands``: who leads, and changes of the members.
* ``leases``, ``lease_clock``, ``floor``: what a leader offers by itself.
* ``identities``, ``unreached``: whether the peers are who they were, and where everybody is.
* ``recovery``, ``snapshots``, ``upkeep``, ``retention``: from the disk, and how it is looked after.
* ``room``, ``full_disks``, ``resting``: the space left on the disk, and how a cluster goes on without any.
* ``report``: what a node says of itself.
"""

from journal.node.config import NodeConfig
from journal.node.node import Node
from journal.node.on_trio import TrioClock

__all__ = ["Node", "NodeConfig", "TrioClock"]
