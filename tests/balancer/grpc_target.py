"""A gRPC server to be a target. As a program it is a task: it serves at the port that its agent gave it."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc
from grpc_health.v1 import health, health_pb2_grpc  # type: ignore[import-untyped]


class GrpcServer:
    """``/t.T/Name`` returns its name, ``/t.T/Echo`` each message of a stream. ``/t.T/Status`` ends with
    ``status`` after its headers, so the status is in trailers."""

    def __init__(self, name, port=0, pem=""):
        self.name, self.status, self.health = name, grpc.StatusCode.OK, health.HealthServicer()
        methods = {
            "Name": grpc.unary_unary_rpc_method_handler(lambda _request, _context: name.encode()),
            "Echo": grpc.stream_stream_rpc_method_handler(lambda requests, _context: requests),
            "Status": grpc.unary_unary_rpc_method_handler(self._status),
        }
        self.server = grpc.server(
            ThreadPoolExecutor(8), [grpc.method_handlers_generic_handler("t.T", methods)]
        )
        health_pb2_grpc.add_HealthServicer_to_server(self.health, self.server)
        if pem:
            credentials = grpc.ssl_server_credentials([(pem.encode(), pem.encode())])
            port = self.server.add_secure_port(f"127.0.0.1:{port}", credentials)
        else:
            port = self.server.add_insecure_port(f"127.0.0.1:{port}")
        self.target = {"Id": "127.0.0.1", "Port": port}
        self.server.start()

    def _status(self, _request, context):
        context.send_initial_metadata(())
        context.set_code(self.status)
        return b""

    def close(self):
        self.server.stop(0).wait()


if __name__ == "__main__":
    GrpcServer(sys.argv[1], int(os.environ["SYNOD_PORT_80"])).server.wait_for_termination()
