"""An offer between the door and its slot: checked, admitted, paced; and reads that wait. PURE.

* ``arrivals``: clients' messages, in their order. ``gate``: what an offer must be.
* ``entry_check``: what an entry must be before a node accepts it.
* ``admission``: who waits for what. ``pace``: how many slots are under way at a time.
* ``fair_queue``: whose batch is next when the links are too slow for all.
* ``footprint``: the bytes that an offer would make the nodes hold and store.
* ``compares``: conditions on what keys hold, which the leader evaluates.
* ``read_barriers``: reads that wait until this node knows what was committed before them.
"""
