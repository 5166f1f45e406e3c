"""A node's gRPC server. Both transports share every handler, limit and permission check.

* ``server``: start-up and shutdown. ``builtin_port``, and the modules named ``grpcio_*``: the transports.
* ``listener``, ``pacing``, ``connections``, ``unauthenticated``, ``revocations``: admission of connections.
* ``dispatch``: routes calls. ``guard``: authorizes them. ``edge``, ``duplex``, ``shares``: handlers' support.
* ``tail_encoding``: the commits of tails, encoded by hand.
* The other modules hold the handlers. ``dialect`` adds another system's API, such as etcd's.
"""
