"""The RPC layer: the only package that depends on gRPC, protobuf and asyncio.

It has two *transports*, which speak the same gRPC: grpcio, and the built-in HTTP/2 (the default).
``--transport`` or ``SYNOD_TRANSPORT`` chooses one for all that a process serves and calls.

* ``server``: a node's services. ``peers``: the streams between nodes. ``client``: connections to a node.
* ``etcd``: etcd's v3 API. ``http2``: the built-in HTTP/2, which is independent of nodes and offers.
* ``driver``: runs a node's main loop on asyncio. ``bridge``: runs trio and asyncio in one process.
* ``call``: the interface between either server and the handlers.
* ``methods``: the table of RPCs. ``errors``, ``codec``: errors and other types as protobuf (``pb``).
* ``releases``: the refusal of nodes that are older than 1.1.0.
* ``channels``, ``grpcio_tls``, ``core_settings``: grpcio's options, mutual TLS and start-up environment.
"""

from journal.rpc import core_settings

core_settings.apply()  # before anything imports grpc
