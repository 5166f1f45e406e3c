"""The RPC layer: the only package that depends on gRPC, protobuf and asyncio.

* ``server``: a node's services. ``peers``: the streams between nodes. ``client``: connections to a node.
* ``http2``: the built-in HTTP/2, which speaks gRPC without grpcio. It is independent of nodes and offers.
* ``driver``: schedules a node's turns. ``bridge``: runs trio and asyncio in one process.
* ``methods``: the table of RPCs. ``errors``: the mapping between errors and gRPC statuses.
* ``codec``: conversion between the journal's types and protobuf (``pb``).
* ``channels``, ``core_settings``: grpcio's channel options and start-up environment.
"""

from journal.rpc import core_settings

core_settings.apply()  # before anything imports grpc
