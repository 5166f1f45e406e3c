"""Detection and repair of corrupt records. PURE.

* ``scrub``: verifies all records in the background. ``disk_repair``: picks the repair for each corrupt one.
* ``log``: refetches entries from peers. ``rebuild``: rebuilds the key space by replaying the log.
* ``old_copies``: detects a data directory that was restored from an old copy.
"""
