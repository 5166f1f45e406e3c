"""What an agent serves.

* To tasks: ``task_metadata``, ``task_credentials``.
* To programs on its machine: ``introspection``, ``metrics``.
* To the cluster: the ``listener`` for logs, sessions, volumes and ``usage``, which the ``sampler`` records.
"""
