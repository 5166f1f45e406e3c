"""Lifecycle of Mesos frameworks. Their resource offers are made by ``schedulers.job``, in its order.

* ``controller`` says which change concerns what. ``upkeep`` decides. Both are PURE.
"""
