"""Leases at the leader: deadlines, renewal and expiry. ``clock`` explains why none expires early."""
