"""Snapshots of the key space, for catching up a lagging node and for backups.

A snapshot is every record of the key space (``records.FAMILIES``) in key order, read from one storage view.
Its state record gives the slot that it reflects. It contains no acceptor state: promises and accepted values
belong to one node and are never transferred.

* ``records``: the records included, their encoding, and the trailer that verifies them. PURE.
* ``serve``: the sending side. PURE except for reads through the storage interface.
* ``fetch``: the receiving side. PURE.
* ``install``: crash-safe replacement of the key space with a fetched snapshot. PURE.
* ``catchup``: the state machine that drives ``fetch`` and ``install``. PURE; the node's loop does the I/O.
* ``format``, ``file``: snapshot files. ``restore``, ``verify``, ``offline``, ``survivors``: offline tools for
  files and data directories. ``origin``: the cluster that a restored directory came from.

``docs/reference/snapshot-format.md`` specifies the format.
"""
