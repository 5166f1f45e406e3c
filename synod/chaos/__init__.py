"""Jepsen-style tests: fault injection on real node processes under a recorded workload, then a history check.

``python -m synod.chaos`` (``make chaos``) runs in private Linux namespaces. ``run`` is the program,
``schedule`` generates the faults from a seed, ``harness`` manages the cluster and its clients, ``faults`` is
the nemesis, ``network`` creates partitions, and ``timeline`` and ``page`` render the report.
``proxies`` creates partitions without privileges, for ``synod.testing``.
``live`` is a milder variant for a local cluster: ``synod up --chaos``.
"""
