"""The replicated transaction journal.

Nodes agree by Multi-Paxos on a history of offers; the history folds into a
versioned key space; clients offer transitions and learn what was committed by
tailing. Nothing here knows what a task or a container is.

Where to look, from the top down; each may use what is below it:

* ``recipes``: locks, queues and counters, built on the client.
* ``client``, ``aio``, ``sync``, ``once``: what programs use: under trio, under asyncio, without an event
  loop, and for a single question. ``connection_local`` is for programs, too.
* ``program``: a node as a process, and what every process has (logs, metrics, probes).
* ``rpc``: the only place that knows gRPC, protobuf and, besides ``aio``, asyncio.
* ``node``: the turns of a node, and its parts.
* ``intake``: PURE. Offers between the door and their slot. ``snapshots``: the space as bytes.
* ``repair``: PURE. Damage, found and mended.
* ``space``: PURE. The versioned keys, the check and the fold.
* ``storage``: durable records, in LevelDB or in memory.
* ``paxos``: PURE. Agreement on the value of each slot. ``http``: the HTTP server of every process.

The modules beside them are the words that all share: ``types``, ``errors``, ``limits``; what travels
(``offers``, ``entries``, ``commits``, ``pages``, ``versions``, ``status``); the ports of a node (``ports``)
and of a client (``connection``); and ``witness``, ``endpoints``, ``text``, ``files``, ``collector``.
"""

from journal import moved as _moved  # noqa: F401  # keeps the released import paths
