"""Measures tasks' disk usage, for ``agent.features.disk``. ``agent.decide.disk`` has the rules.

* ``places``: where a task's files are. ``layers``: where those of its containers are;
* ``meter``: adds them up, a slice of time at once;
* ``writers``: what its processes have open, and have written;
* ``created``: which files are younger than it, and deleting the temporary ones.
"""
