"""Rules and records that nodes and clients share: heartbeats, clock skew, retention and history ids."""
