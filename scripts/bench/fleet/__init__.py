"""``make bench-fleet``: what many machines cost, and how they come through faults.

``fleet`` starts the processes, ``light`` has thousands of agents in one of them, and ``scenes`` measures.
docs/concepts/performance.md has the method.
"""
