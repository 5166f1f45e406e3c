"""``make bench CASE=aged``: finds what costs by a journal's past rather than by its present.

* ``past`` gives a journal that past; ``operations`` are the calls and recipes that are timed on it.
* ``beside_new``: the case ``aged``, whose rows are the aged journal ÷ a new one with the same live keys.
* ``beside_etcd``: the case ``aged-etcd``, whose rows are the servers' CPU time ÷ etcd's. Some of
  them are in ``backlog``; ``member`` is a server of either side.
"""
