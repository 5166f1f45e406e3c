"""Rules and records that nodes and clients share: heartbeats, retention, history ids, application hooks."""
