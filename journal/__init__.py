"""The replicated transaction journal.

Nodes agree by Multi-Paxos on a history of offers; the history folds into a
versioned key space; clients offer transitions and learn what was committed by
tailing. Nothing here knows what a task or a container is.

The packages, from the top layer down; each may use those below it:

* ``recipes``: locks, queues and counters, built on the client.
* ``client``, ``aio``, ``sync``, ``once``: clients for trio, for asyncio, for blocking code, and for a
  single request. ``connection_local`` connects a client to an in-process node.
* ``program``: a node as a process, and the services common to all processes (logs, metrics, probes).
* ``rpc``: the only package that uses gRPC, protobuf and, besides ``aio``, asyncio.
* ``node``: a node's main loop and its components.
* ``intake``: PURE. Offers from arrival until they are proposed. ``snapshots``: the serialized key space.
* ``repair``: PURE. Detection and repair of corrupt records.
* ``space``: PURE. The state machine: versioned keys, precondition checks and the fold.
* ``storage``: durable records, in LevelDB or in memory.
* ``paxos``: PURE. Consensus on the value of each slot. ``http``: the HTTP server of every process.
* ``security``: certificates, roles and permissions.
* ``model``: PURE. Rules and records that nodes and clients share. ``util``: general helpers.

The top-level modules hold shared definitions: ``types``, ``errors``, ``limits``; data formats (``offers``,
``offer_parts``, ``entries``, ``commits``, ``pages``, ``versions``, ``status``); the interfaces that a node
(``ports``) and a client (``connection``) depend on; and ``fleet`` (timings that scale with the clients).
``decoding`` has the hot loops of ``commits``. ``keys`` builds applications' keys from tuples.
"""
