"""The pytest plugin. pytest loads it in every run, so only its fixtures import the rest of Synod.

Its entry point has the name of this module. So ``-p`` and ``pytest_plugins`` may name it too, and it is still
registered once.
"""

from __future__ import annotations

import pytest

PACKAGES = ("journal", "cluster", "schedulers", "agent", "balancer", "api", "synod")


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """pytest rewrites the asserts of every package that is installed with a plugin. That would compile all of
    Synod again, and slow it. This is the first hook that it calls, and it has no public way to opt out."""
    getattr(pluginmanager.rewrite_hook, "_must_rewrite", set()).difference_update(PACKAGES)


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "synod(nodes=3, agents=0): the size of the test's Synod cluster")
