"""The client side of the RPC layer: connections to a node.

* ``requests``: builds the requests, independently of the transport.
* ``replies``, ``streamed``, ``failures``: convert responses and errors to the journal's types.
* ``connector``: chooses the transport.
* ``connection``, ``submit_stream``: the connection over grpcio.
* ``http2_connection``, ``link``, ``dial``: the connection over the built-in HTTP/2.
* ``blocking``: a single call without an event loop, for short commands.
* ``identity``: joining a cluster and renewing certificates.
"""
