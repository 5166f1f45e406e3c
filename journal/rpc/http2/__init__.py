"""The built-in HTTP/2: a gRPC server and client that do not use grpcio.

grpcio spends 150 to 180 µs of CPU time on each call's overhead, and about 100 µs on a stream message at each
end (docs/concepts/decisions.md). Handling two HTTP/2 frames costs far less, so this package implements the
protocol itself, in its user's event loop. It serves every port of a node. It also sends peers' parcels
(``rpc.peers.outgoing``) and the offers and reads of Synod's client: over TLS, or to a node's direct port once
a grpcio call has discovered that port and identified the node.

* ``frames``: encoding of frames, settings and error codes. ``table``: the HPACK table size. No I/O.
* ``end``: frame handling common to client and server. No I/O.
* ``client``: the client side. No I/O. ``on_asyncio`` runs it on a socket for peers, ``on_trio`` for clients.
* ``tls``: TLS on memory buffers. No I/O. ``tls_transport`` wraps it as an asyncio transport.
* ``deferral``: how a busy node defers a TLS handshake. No I/O.
* ``server``: the server side, with flow control. ``call`` and ``streams``: one call, and its streams as
  a handler sees them. ``compression``: decompression of messages.

``rpc.server.dispatch`` dispatches calls to their handlers.
"""
