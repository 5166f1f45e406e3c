"""``make bench-tasks``: short tasks under Synod, HyperQueue, Nomad and xargs.

docs/concepts/performance.md has the method.
``sides`` sets each of them up, and ``rows`` times them all in the same way: by what their tasks write.
"""
