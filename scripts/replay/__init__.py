"""``make replay``: a real workload through the job scheduler, on virtual time.

``docs/concepts/trace-replay.md`` has the method and the results.

* ``trace`` reads and samples the file. ``scenario`` gives it machines and teams.
* ``simulation`` keeps the clock and its own account of every machine and team. A policy decides in it:
  ``real`` (the job scheduler, run by ``virtual``) or one of ``naive`` (the twin, first in first out).
* ``watch`` measures while it runs. ``report`` judges and prints; ``plot`` draws.

Only ``real`` and ``virtual`` import the scheduler, so a fault there cannot hide in what judges it.
"""
