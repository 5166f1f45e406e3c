"""A client in any language may send a history id, and a node with a different history refuses the call."""

import grpc
import pytest

from journal.rpc import methods
from journal.rpc.pb import journal_pb2 as pb

from .harness import CLUSTER, INCARNATION, guest, served

OURS = f"{CLUSTER}/1.{INCARNATION[:4].hex()}"
ANEW = f"{CLUSTER}/1.01020304"


@pytest.mark.parametrize("direct_port", [False, True])
def test_call_is_refused_if_its_history_id_differs_from_the_nodes(direct_port: bool) -> None:
    @guest
    async def run() -> None:
        async with served() as here:
            for history, why in (
                (ANEW, "was created again"),
                (OURS.replace(CLUSTER, "other"), f"this is cluster {CLUSTER}, not other"),
                ("nonsense", "history: 'nonsense' is not a history id"),
            ):
                with pytest.raises(grpc.aio.AioRpcError) as refused:
                    await here.call(
                        methods.GET,
                        pb.GetRequest(),
                        ((methods.MD_HISTORY, history),),
                        direct_port=direct_port,
                    )
                assert why in str(refused.value.details())
            for history in (OURS, f"{CLUSTER}/8.01020304,9.01020304"):
                await here.call(
                    methods.GET, pb.GetRequest(), ((methods.MD_HISTORY, history),), direct_port=direct_port
                )

    run()
