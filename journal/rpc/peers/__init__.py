"""The streams that carry Paxos messages between nodes, over grpcio or the built-in HTTP/2.

* ``transport``: a node's streams in both directions, and the admission of peers.
* ``link``, ``send_queue``, ``pings``: reconnection, queueing and pings for the stream to one peer.
* ``calls``, ``outgoing``, ``incoming``: opening, writing and reading a stream. ``codec``: the wire form.
"""
