"""The agent's control loop.

* ``loop`` reconciles what the ``replica`` says is desired with the containers of the ``machine``,
  and ``reports`` what became of them. ``deletions`` removes old tasks from the journal.
* ``presence``: registration and lease. ``succession``: when another cluster has the journal's address.
* ``surroundings``: the cluster's names and other machines. ``groups``: security groups.
"""
