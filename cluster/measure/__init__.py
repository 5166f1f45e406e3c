"""Metrics of the cluster and of its users, wherever they are kept.

* ``model`` PURE: points, series, and what a source of them does.
* ``stored``: the source of users' own metrics; ``buckets`` PURE: how the journal keeps them.
* ``queues``: the source of queues' metrics; ``depths`` PURE: their history.
* ``queries``: statistics and metric math, which ``formula`` PURE parses and ``calculation`` PURE evaluates.
* ``history`` PURE: a day of samples. ``shapes`` PURE: what agents and balancers keep in one. ``recorder``
  takes the samples, saves them as ``frames`` and answers queries; ``gather`` asks many recorders.
* ``usage``, ``traffic``: the sources of tasks' and of load balancers' metrics; ``top`` PURE: who used what.
* ``task_counts``, ``pools``: the sources that need only the cluster's state.
* ``namespaces`` PURE: how long and how finely each metric is kept. ``catalog``: which can exist.
* ``reader``: asks the source of a metric's namespace. The API and the schedulers both read through it.
"""
