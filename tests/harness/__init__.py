"""How the tests are run: plugins of pytest, which ``tests/conftest.py`` loads.

* ``sets``: which tests belong to ``make test``, ``make test-system`` and ``make test-long``.
* ``workers``: which tests one worker runs together, and the ports that each worker may use.
* ``timing``, ``reaper``: print where the CPU time went. ``authorities``: makes httpx's clients cheap.
* ``enclosure``: runs a file in namespaces of its own, and reports its tests one by one.
* ``forks``, ``fork_server``: start Synod's processes without importing everything again.
* ``complete``: a program for CI, which fails if a test ran in neither set.
"""
