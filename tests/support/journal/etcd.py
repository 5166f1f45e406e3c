"""A blocking client of etcd's API, for a real etcd as well as for a node."""

import queue

import grpc

from journal.rpc import methods
from journal.rpc.etcd.api import METHODS
from journal.rpc.pb import etcd_pb2 as pb
from tests.support.waiting import DEADLINE_S

BY_REQUEST = {method.request: method for name, method in METHODS.items() if name != "Election/Observe"}
OPERATIONS = {
    pb.RangeRequest: "request_range",
    pb.PutRequest: "request_put",
    pb.DeleteRangeRequest: "request_delete_range",
    pb.TxnRequest: "request_txn",
}


def txn(compare=(), success=(), failure=()):
    def wrapped(requests):
        return [pb.RequestOp(**{OPERATIONS[type(each)]: each}) for each in requests]

    return pb.TxnRequest(compare=compare, success=wrapped(success), failure=wrapped(failure))


class Client:
    def __init__(self, endpoint, credentials=None, options=()):
        self.endpoint = endpoint
        options = [("grpc.max_receive_message_length", -1), ("grpc.enable_http_proxy", 0), *options]
        options += [("grpc.use_local_subchannel_pool", 1)]
        if credentials is None:
            self.channel = grpc.insecure_channel(endpoint, options)
        else:
            self.channel = grpc.secure_channel(endpoint, credentials, options)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.channel.close()

    def __call__(self, request, metadata=()):
        """Return the response (the first one, for a stream). Raises ``grpc.RpcError``."""
        method = BY_REQUEST[type(request)]
        if method.client_streams:
            with self.stream(request, metadata=metadata) as stream:
                return next(stream)
        return self._unary(method)(request, timeout=DEADLINE_S, metadata=metadata)

    def _unary(self, method):
        return self.channel.unary_unary(method.path, methods.encode, method.decode_reply)

    def begin(self, request):
        """Return the future of a unary call."""
        return self._unary(BY_REQUEST[type(request)]).future(request, timeout=DEADLINE_S)

    def observe(self, request):
        method = METHODS["Election/Observe"]
        call = self.channel.unary_stream(method.path, methods.encode, method.decode_reply)
        return call(request, timeout=DEADLINE_S)

    def outcome(self, request, metadata=()):
        """Return the response or, if the call fails, (gRPC status name, error message)."""
        try:
            return self(request, metadata)
        except grpc.RpcError as error:
            return error.code().name, error.details()

    def put(self, key, value=b"v", **more):
        return self(pb.PutRequest(key=key, value=value, **more)).header.revision

    def items(self, key=b"\0", range_end=b"\0", **more):
        return {kv.key: kv.value for kv in self(pb.RangeRequest(key=key, range_end=range_end, **more)).kvs}

    def stream(self, first, metadata=()):
        return Stream(self.channel, first, metadata)

    def watch(self, metadata=(), **fields):
        return self.stream(pb.WatchRequest(create_request=fields), metadata)


class Stream:
    def __init__(self, channel, first, metadata):
        method = BY_REQUEST[type(first)]
        self._requests = queue.SimpleQueue()
        self.send(first)
        call = channel.stream_stream(method.path, methods.encode, method.decode_reply)
        self._call = call(iter(self._requests.get, None), timeout=DEADLINE_S, metadata=metadata)

    def send(self, request):
        """Send a request; None ends the stream."""
        self._requests.put(request)

    def __iter__(self):
        return self

    def __next__(self):
        return next(self._call)

    def __enter__(self):
        return self

    def __exit__(self, *_error):
        self.send(None)
        self._call.cancel()
