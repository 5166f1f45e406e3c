"""etcd's v3 API at a node's own address, translated to offers, reads and tails (docs/reference/etcd.md).

The fold is unaware of this API, so nodes without this package fold the same log. Only nodes import it.

The translation, without I/O:

* ``keys``: the location of etcd's keys, leases and compaction revision in the journal.
* ``errors``: etcd's error messages. ``checks``: request validation that needs no state.
* ``view``: the keys at one revision. ``plan``: a transaction as one offer. ``results``: its responses.
* ``draft``: the keys within a transaction. ``ranges``: a Range's response. ``counts``: its ``count``.
* ``events``: commits as a watch's responses. ``encoding``, ``wire``: responses that are encoded by hand.

The I/O layer:

* ``backend``: the handlers' interface to the node. ``offers``: exactly-once submission.
* ``kv``, ``watch``, ``leases``, ``members``: the handlers. ``api``: dispatch of methods to handlers.
* ``locks``: the Lock and Election services, as a client of those handlers.
* ``gateway``: the same methods as JSON over HTTP/1.1.
"""
