"""Batch jobs as they are submitted and looked up, and the order in which teams get their turn."""
