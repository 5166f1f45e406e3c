"""The deterministic simulator: whole clusters of production code, from one seed, in one thread.

See ``docs/concepts/simulation.md``. Only the fixture ``synod_sim`` is public. From the bottom up:

* ``determinism``: makes trio reproducible; the only module that uses trio's private names.
* ``settings``, ``agenda``: a run's configuration; its event queue, log and violations.
* ``clock``, ``disk``, ``machine``, ``driver``: what a node runs on.
* ``observer``, ``recorder``: hooks for checkers, and the clients' history.
* ``links``, ``thin_links``, ``network``: the faulty network.
* ``host``, ``world``: a node's lifecycle, and the cluster.
* ``edge``, ``faults``: the clients' connections, and the faults of nodes.
* ``clients``, ``guard``: the faults of a user's clients, and what their code must not do.
* ``simulation``, ``seeds``: a user's scenario with one seed, and with many.
"""
