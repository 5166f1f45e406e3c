"""The agent's HTTP endpoints.

* To tasks: ``task_metadata``, and the ``relay`` for their API calls.
* To programs on its machine: ``introspection``, ``metrics``.
* To the cluster: the ``listener`` for sessions and features' routes, such as ``files`` and what the
  ``sampler`` records.
"""
