"""Whole machines for ``synod.chaos.control``: their disks fill, they reboot, and their links are cut.

``cluster`` makes them of namespaces, ``faults`` harms one at a time, ``probes`` are the jobs that run on it
meanwhile, and ``outages`` says what each fault may cost.
"""
