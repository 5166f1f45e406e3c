"""Tests of a user's own code against failing nodes: ``synod[testing]``.

* ``plugin``: the pytest plugin, with its marker and fixtures.

pytest imports this package in every run, so it imports nothing itself.
"""
