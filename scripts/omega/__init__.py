"""``make omega``: one workload through resource offers and through shared state, on virtual time.

After section 4 of "Omega: flexible, scalable schedulers for large compute clusters" (EuroSys 2013). See
``docs/concepts/offers-or-shared-state.md``.

* ``workload``: the machines and the jobs. ``world``: the clock, the fold and the agents.
* ``schedulers``: the two ways to place a job. ``experiment``: one run, and what it measures.
* ``plot``: the picture.
"""
