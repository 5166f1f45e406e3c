"""An agent's store, without the agent."""

from agent.directories.store import LocalStore
from agent.store.blobs import Blobs


def local_store(root, bytes_max):
    return LocalStore(root, bytes_max, Blobs(root.with_name(f"{root.name}-store")))
