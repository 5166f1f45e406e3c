"""Detection and repair of corrupt records. PURE.

* ``scrub``: verifies all records in the background, at the pace of ``scrub_pace``.
* ``disk_repair``: picks the repair for each corrupt record.
* ``log``: refetches entries from peers. ``rebuild``: rebuilds the key space by replaying the log.
* ``old_copies``: detects a data directory that was restored from an old copy.
* ``divergence``: detects a node whose history differs from the others'.
"""
