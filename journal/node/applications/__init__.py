"""What a node does so that applications share the journal with each other and with the cluster. PURE.

* ``quotas``: admits their offers and tails. ``charges``: what an offer would add.
* ``roster``: the applications and the revocations that the journal records.
"""
