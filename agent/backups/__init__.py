"""Backups of this machine's volumes, and restores to it (``cluster.storage.backups``).

* ``orders``: follows this instance's runs in the journal, and reports on each;
* ``saving`` and ``restoring``: one run; ``work`` has what they share;
* ``staging``: where a restore unpacks while the old data is in use; ``room``: whether it fits;
* ``samples``: whether its attributes can be stored;
* ``compression``: detects empty compressed dumps;
* ``restic``: the program, and what it may be given.
"""
