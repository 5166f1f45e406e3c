"""``make bench-swarm``: one service under Synod and under Docker Swarm.

docs/concepts/performance.md has the method.
``sides`` sets each of them up, ``watch`` sends requests and tells the times from the answers alone.
"""
