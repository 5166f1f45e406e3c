"""What a node does so that applications share the journal with each other and with the cluster. PURE.

* ``quotas``: admits their offers and tails. ``charges``: what an offer would add.
* ``reservations``: the charges of undecided offers. ``clients``: their share of the fold's sessions.
* ``roster``: the applications and the revocations that the journal records.
"""
