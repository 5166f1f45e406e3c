"""Shared rules and records: heartbeats, clock skew, retention, history ids and the keys of etcd's API."""
