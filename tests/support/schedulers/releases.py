"""A release that does not become healthy."""


def bad(*versions: int, after_s: float = 1.0, family: str = "web"):
    """Return a doom: tasks of these versions end by themselves after so long."""
    names = {f"{family}:{version}" for version in versions}
    return lambda view: after_s if view.task.task_definition in names else None
