"""Simulated machines for ``tests.chaos.control``, with full disks, reboots and network partitions.

``cluster`` builds them from namespaces, ``faults`` injects faults into one machine at a time, ``probes`` are
the jobs that run on it meanwhile, and ``outages`` defines the damage that each fault is allowed to cause.
"""
