"""A node's gRPC server, on both its main port and its direct port."""
