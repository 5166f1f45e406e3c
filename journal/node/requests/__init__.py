"""Forwarding to the leader, checks of repeated offers, and the leader's own proposals."""
