"""Deregisters an instance, however many calls it takes to move its logs."""

from cluster.storage.log_homes import STILL_MOVING
from synod.api.aws.errors import ApiError
from synod.commands.session import Session


async def deregister(session: Session, cluster: str, instance: str, *, force: bool = False) -> None:
    """Raises as ``Session.call`` does."""
    params = {"cluster": cluster, "containerInstance": instance, "force": force}
    while True:
        try:
            await session.call("ecs", "DeregisterContainerInstance", params)
        except ApiError as error:
            if not error.message.startswith(STILL_MOVING):
                raise
            session.note(f"synod: still moving the logs of container instance {instance}")
        else:
            return
