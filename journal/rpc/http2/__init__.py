"""The built-in HTTP/2: a gRPC server and client that do not use grpcio.

It runs in its caller's event loop, and spends less CPU time on a call than grpcio does: see
docs/concepts/performance.md.

* ``frames``: encoding of frames, settings and error codes. ``table``: the HPACK table size. No I/O.
* ``end``: frame handling common to both ends of a connection. No I/O.
* ``client``: the client side. No I/O. ``on_asyncio`` runs it on a socket for peers, ``on_trio`` for clients.
* ``tls``: TLS on memory buffers. No I/O. ``tls_transport`` wraps it as an asyncio transport.
* ``deferral``: how a busy node defers a TLS handshake. No I/O.
* ``server``: the server side, with flow control. ``streams``: the streams of a call, as
  a handler sees them. ``compression``: decompression of messages. ``rpc.server.dispatch`` picks the handler.
"""
