"""Container stop reasons, worded the same for every runtime. Guards import this, so it imports nothing."""

OUT_OF_MEMORY = "OutOfMemoryError: Container killed due to memory usage"
CHILD_OUT_OF_MEMORY = "OutOfMemoryError: a process in the container was killed due to memory usage"
_KILLED, _TERMINATED = 137, 143


def after_oom_kill(exit_code: int) -> str | None:
    """Return the reason of a container in which the kernel has killed a process, at any time of its life.

    A reason fails a job, also after exit code 0: a pipeline's is that of its last program. One that was
    stopped later gets none.
    """
    if exit_code == _TERMINATED:
        return None
    return OUT_OF_MEMORY if exit_code == _KILLED else CHILD_OUT_OF_MEMORY
