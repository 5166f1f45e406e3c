"""The pytest plugin. pytest loads it in every run, so only its fixtures import the rest of Synod.

Its entry point has the name of this module. So ``-p`` and ``pytest_plugins`` may name it too, and it is still
registered once. Its imports cannot be ``lazy``: pytest reads every name of a plugin.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from synod.testing.cluster import Cluster
    from synod.testing.sim.seeds import Simulator

PACKAGES = ("journal", "cluster", "schedulers", "agent", "balancer", "synod")
_CLUSTER = pytest.StashKey["Cluster"]()


def pytest_addoption(parser: pytest.Parser, pluginmanager: pytest.PytestPluginManager) -> None:
    """pytest rewrites the asserts of every package that is installed with a plugin. That would compile all of
    Synod again, and slow it. This is the first hook that it calls, and it has no public way to opt out."""
    getattr(pluginmanager.rewrite_hook, "_must_rewrite", set()).difference_update(PACKAGES)
    parser.addoption("--synod-seed", type=int, metavar="SEED", help="Run synod_sim with only this seed.")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "synod(nodes=3, agents=0): the size of the test's Synod cluster")


def _size(request: pytest.FixtureRequest) -> dict[str, int]:
    """Return the arguments of the test's markers."""
    size: dict[str, int] = {}
    for marker in request.node.iter_markers("synod"):  # the closest comes first
        if unknown := [*marker.args, *sorted(marker.kwargs.keys() - {"nodes", "agents"})]:
            pytest.fail(f"pytest.mark.synod: expected nodes= or agents=, got {unknown[0]!r}", pytrace=False)
        size = {**marker.kwargs, **size}
    return size


@pytest.fixture
def synod_cluster(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Cluster]:
    """A cluster of real nodes to kill, pause and partition. Its history is checked when the test ends."""
    from synod.testing.cluster import Cluster, plan

    size = _size(request)
    folder = tmp_path_factory.mktemp("synod")
    try:
        planned = plan(folder, **size)
    except ValueError as error:
        raise pytest.fail.Exception(f"pytest.mark.synod: {error}", pytrace=False) from None
    cluster = request.node.stash[_CLUSTER] = Cluster(folder, planned)
    yield cluster
    del request.node.stash[_CLUSTER]
    cluster.close()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """Check the history as a part of the test. In the fixture's teardown, it would count as passed."""
    try:
        yield  # the test may ask for its cluster only now, by ``request.getfixturevalue``
    except (Exception, pytest.fail.Exception) as error:
        if cluster := item.stash.get(_CLUSTER, None):
            result = cluster.check()
            report = cluster.report(result, _command(item), f"{type(error).__name__}: {error}")
            error.add_note("\n".join([*(result.problems or [result.text]), f"report: {report}"]))
        raise
    if cluster := item.stash.get(_CLUSTER, None):
        result = cluster.check()
        if not result.ok:
            report = cluster.report(result, _command(item))
            pytest.fail("\n".join([*result.problems, f"report: {report}"]), pytrace=False)
        print(result.text)


def _command(item: pytest.Item) -> str:
    import shlex

    return shlex.join(["pytest", item.nodeid])


@pytest.fixture
def synod_sim(request: pytest.FixtureRequest) -> Simulator:
    """A function that runs a trio scenario in the deterministic simulator, over many seeds."""
    import os
    import shlex

    from synod.testing.sim.seeds import Simulator

    size = _size(request)
    if size.get("agents"):
        pytest.fail("pytest.mark.synod: synod_sim has no agents; use sim.add_instance", pytrace=False)
    _, separator, name = request.node.nodeid.partition("::")
    path = os.path.relpath(request.path, request.config.invocation_params.dir)
    command = shlex.join(["pytest", path + separator + name])
    return Simulator(command, nodes=size.get("nodes", 3), seed=request.config.getoption("--synod-seed"))
