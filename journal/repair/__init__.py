"""Detection and repair of corrupt records. PURE.

* ``scrub``: incremental background verification of all records. ``disk_repair``: picks the repair for each
  one.
* ``log``: refetches entries from peers. ``rebuild``: rebuilds the key space by replaying the log.
* ``old_copies``: detects a data directory that was restored from an old copy.
"""
