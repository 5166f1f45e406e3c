"""``make sim-cluster``: real nodes, agents, schedulers and the API on virtual time, judged by what runs.

``run`` draws ``work`` and ``faults`` from a seed, and applies them to a ``site`` of ``machine``s. The models
are ``engine``, ``restic`` and ``network``; ``host`` hides the real machine. ``judge`` has the checkers, and
``planted`` the bugs that they must catch.
"""
