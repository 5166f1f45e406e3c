"""The client side of the RPC layer: connections to a node.

* ``requests``: builds the requests, independently of the transport.
* ``replies``, ``streamed``: convert responses to the journal's types.
* ``connector``: chooses the process's transport. A connection stays on the transport that opened it.
* ``connection``, ``submit_stream``: the connection over grpcio.
* ``http2_connection``, ``link``, ``dial``: the connection over the built-in HTTP/2, the default.
* ``blocking``: a single call without an event loop, on either transport, for short commands.
* ``identity``: joining a cluster and renewing certificates.
"""
