"""Runs blocking etcd tests in a second thread, against a real node in this process, or beside etcd."""

import functools
import inspect
from contextlib import ExitStack, contextmanager
from types import SimpleNamespace

import trio

from synod.local import LocalCluster
from tests.journal.rpc.harness import guest, served
from tests.support.journal.etcd import Client
from tests.support.journal.real_etcd import running_etcd


def on_a_node(test=None, **options):
    """Run a blocking test, passing it ``etcd`` (a client), ``here`` (the node) and ``offer`` (native API)."""
    if test is None:
        return functools.partial(on_a_node, **options)

    def run(**fixtures):
        @guest
        async def main():
            async with served(etcd=True, **options) as here:

                def offer(*mutations):
                    [verdict] = trio.from_thread.run(here.offer, *mutations)
                    return verdict

                with Client(here.endpoint) as etcd:
                    node = SimpleNamespace(etcd=etcd, here=here, offer=offer)
                    await trio.to_thread.run_sync(lambda: test(node, **fixtures), abandon_on_cancel=True)
                assert here.log.named("rpc.bug") + here.log.named("http.bug") == []

        main()

    signature = inspect.signature(test)
    run.__signature__ = signature.replace(parameters=list(signature.parameters.values())[1:])
    return run


@contextmanager
def beside_etcd(folder):
    """Run a real etcd and three nodes; yield a client of etcd, one of each node, and the cluster."""
    with ExitStack() as stack:
        etcd = stack.enter_context(Client(stack.enter_context(running_etcd(folder))))
        cluster = LocalCluster.create(folder / "synod", nodes=3)
        stack.callback(cluster.kill_all)
        cluster.start()
        cluster.wait_ready(60.0)
        nodes = [stack.enter_context(Client(endpoint)) for endpoint in cluster.endpoints]
        yield etcd, nodes, cluster
