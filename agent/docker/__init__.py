"""Tasks as Docker containers, over the engine's own HTTP API."""

from agent.docker.pulls import Pull
from agent.docker.runtime import DockerRuntime

__all__ = ["DockerRuntime", "Pull"]
