"""The client side of the RPC layer: connections to a node.

* ``requests``: builds the requests, independently of the transport.
* ``replies``, ``streamed``, ``failures``: convert responses and errors to the journal's types.
* ``connection``: over grpcio, with ``direct_port`` as a fast path, or else ``submit_stream`` for batches.
* ``http2_connection``: over the built-in HTTP/2 only, usually with TLS. It shares ``link`` with
  ``direct_port``.
* ``ask``: a single call on a blocking socket (``blocking``, or ``blocking_tls`` for TLS).
* ``identity``: joining a cluster and renewing certificates.
"""
