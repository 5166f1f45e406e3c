"""Logs when a machine's clock goes wrong and when it is right again, for nodes and other processes alike."""

lazy from journal.ports import Log


def log_change(log: Log, logged: str, problem: str) -> str:
    """Log a clock's ``problem`` if it is of another kind than the one ``logged`` before; return it."""
    if problem.partition(";")[2] != logged.partition(";")[2]:  # not for each second of drift
        if problem:
            log.warning("clock.skewed", reason=problem)
        else:
            log.info("clock.agrees")
    return problem
