"""Pools of machines: how many are needed, and the providers that start and stop them."""
