"""Synod's own simulation runs, on the simulator of ``synod.testing.sim``.

See ``docs/concepts/simulation.md``. ``python -m tests.sim --help`` runs it; the modules:

* ``options``      a run's random configuration: cluster, limits, faults and their rates
* ``small_limits``, ``world``   the nodes' configuration, and the cluster with its checkers
* ``faults``       the faults injected during the fault phase (the *storm*)
* ``liveness``     faults that persist on a minority after the storm
* ``imports``      bulk imports that saturate bandwidth-limited links
* ``finality``     checks that deposed leaders' values and refused changes never take effect later
* ``workload``     the clients' operations
* ``watch``        invariant checkers for every fold, message, write and response
* ``run``          one run: inject faults, heal, check the result
* ``report``       formatting of a failed run
* ``mutants``      planted bugs, and the seeds that catch them
"""
