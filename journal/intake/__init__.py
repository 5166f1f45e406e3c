"""The path of an offer from the API to a slot (validation, admission, batching), and read barriers. PURE.

* ``arrivals``, ``gate``: queue and validate clients' batches. ``entry_check``: an acceptor's validation.
* ``admission``: the leader's queued and in-flight offers. ``proposals``: its records of them.
* ``pace``: the batching delay between slots.
* ``parties``: who shares a node. ``work_queue``: their turns, by work. ``costs``: the work of an offer.
* ``fair_queue``: their shares of congested links, by bytes. ``disk_pace``: of disks that are behind.
* ``footprint``: limits on the memory and storage that an offer would cost. ``when_full``: full-disk policy.
* ``compares``: conditions on key contents, evaluated by the leader.
* ``rewrites``: equivalent offers that need no scan. ``aside``: offers that wait for a long check.
* ``read_barriers``: reads waiting for this node to apply everything committed before them.
"""
