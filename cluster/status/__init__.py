"""Health and progress of tasks, services and processes, and their reasons for waiting.

``problems`` is the one list of what can be wrong. ``nodes``, ``processes``, ``backups``, ``machines`` and
``workloads`` judge it.
"""
