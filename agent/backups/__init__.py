"""Backups of this machine's volumes, and restores to it (``cluster.storage.backups``).

* ``orders``: follows this instance's runs in the journal, and reports on each;
* ``work``: one run: a backup, a restore, or a listing;
* ``restic``: the program, and what it may be given.
"""
