"""Replication and cleanup of the file bundles in the agents' store (``cluster.storage.bundles``).

* ``copies``: has agents copy one until two have it;
* ``upkeep``: does that after a loss, and deletes the records that nothing refers to.
"""
