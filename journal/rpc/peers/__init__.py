"""The transport that carries Paxos messages between nodes."""
