"""Forwarding to the leader, held batches, checks of repeated offers, and the leader's own proposals."""
