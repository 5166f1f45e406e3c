"""An agent's store, without the agent."""

from agent.directories.store import LocalStore
from agent.store.blobs import Blobs
from agent.store.job_logs import JobLogs


def job_logs(folder, bytes_max):
    return JobLogs(folder, bytes_max, Blobs(folder / "store"))


def local_store(root, bytes_max):
    return LocalStore(root, bytes_max, Blobs(root.with_name(f"{root.name}-store")))
