"""``make bench-fleet``: the cost of many machines, and their recovery from faults.

``fleet`` starts the processes, ``light`` has thousands of agents in one of them, and ``scenes`` measures.
docs/concepts/performance.md has the method.
"""
