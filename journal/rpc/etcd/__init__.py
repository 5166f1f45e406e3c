"""etcd's v3 API at a node's own address, translated to offers, reads and tails (docs/reference/etcd.md).

The fold knows nothing of it, so nodes without this package fold the same log. Only a node imports it.

The translation, without I/O:

* ``keys``: where etcd's keys, leases and compaction revision are in the journal. ``errors``: etcd's texts.
* ``checks``: what is wrong with a request whatever the state is.
* ``view``: the keys at one revision. ``plan``: a transaction as one offer. ``results``: its responses.
* ``events``: commits as a watch's responses.

The shell:

* ``backend``: the node, as the handlers need it. ``offers``: exactly once, under ids of this node's.
* ``kv``, ``watch``, ``leases``, ``members``: the handlers. ``api``: which one serves which method.
* ``gateway``: the same as JSON over HTTP/1.1.
"""
