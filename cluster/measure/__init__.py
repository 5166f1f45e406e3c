"""Metrics of the cluster and of its users, wherever they are kept.

* ``model`` PURE: points, series, and what a source of them does.
* ``reader``: asks the source of a metric's namespace. The API and the schedulers both read through it.
"""
