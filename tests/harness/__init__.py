"""How the tests are run: plugins of pytest, which ``tests/conftest.py`` loads.

* ``sets``: which tests belong to ``make test``, and which to ``make test-system``.
* ``workers``: which tests one worker runs together, and the ports that each worker may use.
* ``timing``: prints where the time went.
* ``enclosure``: runs a file in namespaces of its own, and reports its tests one by one.
* ``forks``, ``fork_server``: start Synod's processes without importing everything again.
* ``complete``: a program for CI, which fails if a test ran in neither set.
"""
