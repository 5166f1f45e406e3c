"""The deterministic simulator: whole clusters of production code, from one seed, in one thread.

See ``docs/concepts/simulation.md``. ``python -m tests.sim --help`` runs it; the modules:

* ``determinism``  makes trio reproducible; the only module that uses trio's private names
* ``options``      a run's random configuration: cluster, limits, faults and their rates
* ``world``        the event queue, the log, and violations
* ``clock``, ``network``, ``disk``, ``edge``   faulty clocks, peer links, disks and client connections
* ``host``         a node's lifecycle: start, crash, power loss, pause
* ``faults``       the faults injected during the fault phase (the *storm*)
* ``liveness``     faults that persist on a minority after the storm
* ``thin_links``, ``imports``   bandwidth-limited links, and bulk imports that saturate them
* ``finality``     checks that deposed leaders' values and refused changes never take effect later
* ``workload``     the clients' operations
* ``watch``        invariant checkers for every fold, message, write and response
* ``recorder``     the clients' operation history in memory, for ``synod.history``
* ``run``          one run: inject faults, heal, check the result
* ``report``       formatting of a failed run
* ``mutants``      planted bugs, and the seeds that catch them
"""
