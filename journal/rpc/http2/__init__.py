"""The direct port: past gRPC's own server, with what nodes and clients say most often.

gRPC for Python spends 150 to 180 µs of processor time on a call beside what the call is about, and about
100 on a message of a stream at each end (docs/decisions.md). Two of HTTP/2's frames are little: so this
package speaks it itself, in the loop of who uses it. gRPC's clients in any language may make calls here
that take one request; peers' parcels (``rpc.peers.outgoing``) and our own client's offers and reads come
here by themselves, when they have learned by gRPC where it is and whose. Everything else stays with
gRPC's server.

* ``frames``: frames, settings and error codes, as bytes. ``table``: how large the headers' table may be.
  No I/O.
* ``end``: what both ends of a connection do with frames. No I/O.
* ``client``: the end that calls. No I/O. ``on_asyncio`` puts it on a socket for peers, ``on_trio`` for
  clients.
* ``server``: the end that is called: flow control, calls in, replies out. ``call`` and ``conversation``:
  one call, and its streams as a handler sees them. ``packing``: messages that are compressed.

Which handler serves which call is the business of ``rpc.server.direct_port``.
"""
