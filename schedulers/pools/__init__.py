"""Pools of machines: how many are needed, and the providers that start and stop them (docs/guides/pools.md).

The controller decides on records of machines, in one offer for all pools of a cluster (all PURE):

* ``members``: a pool's machines, and what keeps each. ``waiting``: the demand.
* ``packing`` puts the demand on real and imagined machines of a ``sketch``. ``outlook``: the desired size,
  and which machines could go. ``explain``: the reasons, for people.
* ``upkeep`` records what became of machines, ``resize`` acts on the outlook, ``changes`` makes the offer.
* ``decide`` is one step, and ``controller`` says when to take it.

The modules ``provider*`` make the world match those records.
"""
