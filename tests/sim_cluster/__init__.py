"""``make sim-cluster``: real nodes, agents, schedulers, balancers and the API on virtual time.

``run`` draws ``work``, ``restores`` and ``faults`` from a seed, and applies them to a ``site`` of
``machine``s and ``servers``. The models are ``engine``, ``haproxy``, ``restic``, ``network`` and ``host``.
``judge`` and ``reports`` have the checkers, and ``planted`` the bugs that they must catch.
``scenario`` directs a run by hand.
"""
