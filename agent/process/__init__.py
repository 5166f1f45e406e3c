"""Tasks as plain processes, under a supervisor that outlives the agent."""

from agent.process.runtime import ProcessRuntime

__all__ = ["ProcessRuntime"]
