"""Placement feasibility: the pool and instances that can take a task, and reasons for rejecting others."""
