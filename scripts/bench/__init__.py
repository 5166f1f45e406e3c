"""``make bench``: Synod and etcd side by side, in the same run, on the same machine.

* ``__main__``: the command line; ``rows``: what is measured, a function a row; ``results``: medians, goals.
* ``machine``: what the machine itself needs for a synced append and a gRPC echo.
* ``etcd``: three etcd nodes; ``h2load`` drives them, and what of ours any gRPC client may call.
* ``tls``: certificates and channels for ``--tls require``.
* ``loads``: what our own clients do; ``failover``: writers while the leader is killed.
* ``transact``: transfers between accounts, by programs of ``tellers``.
* ``tails``: how soon commits are with thousands of readers; ``streams`` and ``h2`` are those readers.
* ``growth``, ``restart``: what a long history costs; ``fill`` makes it.
* ``aged``: a journal with a past, beside a new one and beside etcd.
* ``placement``: four processes of ``scheduler`` on simulated instances.
* ``mixed``: services, jobs, a Mesos framework and the SDK on such instances; ``tenants`` is their load.
* ``bench``: what every row is given; ``catch_up``: ``make catch-up``.
* ``api``: calls of the ECS API at two sizes, beside ``moto``'s server.
* ``report``: the table, the JSON and the picture.

A number means nothing without the machine it was measured on, and this one may be noisy: so each row is
a ratio to a peer measured in alternating rounds of the same run.
"""

import journal.rpc  # noqa: F401  # before grpc: it says how gRPC's core is to do its I/O
