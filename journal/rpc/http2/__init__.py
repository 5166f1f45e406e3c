"""gRPC over HTTP/2 without gRPC's library: a node's server, and the callers that matter most.

gRPC for Python spends 150 to 180 µs of processor time on a call beside what the call is about, and about
100 on a message of a stream at each end (docs/concepts/decisions.md). Two of HTTP/2's frames are little: so
this package speaks it itself, in the loop of who uses it. It serves every port of a node. Peers' parcels
(``rpc.peers.outgoing``) and our own client's offers and reads are also sent by it: by TLS, or to a node's
direct port, once they have learned by gRPC where that is and whose.

* ``frames``: frames, settings and error codes, as bytes. ``table``: how large the headers' table may be.
  No I/O.
* ``end``: what both ends of a connection do with frames. No I/O.
* ``client``: the end that calls. No I/O. ``on_asyncio`` puts it on a socket for peers, ``on_trio`` for
  clients.
* ``deferral``: how a busy node puts a TLS handshake off. No I/O.
* ``server``: the end that is called: flow control, calls in, replies out. ``call`` and ``conversation``:
  one call, and its streams as a handler sees them. ``packing``: messages that are compressed.

Which handler serves which call is the business of ``rpc.server.direct_port``.
"""
