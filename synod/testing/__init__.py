"""Tests of a user's own code against failing nodes: ``synod[testing]``.

* ``plugin``: the pytest plugin, with its marker and fixtures.
* ``cluster``: real nodes, their faults and recorded clients. ``loop``: the thread in which it works.
* ``reaper``: runs the command of ``synod chaos``.
* ``sim``: the deterministic simulator.

pytest imports this package in every run, so it imports nothing itself.
"""
