"""Projects as ApplyProject takes them, written by hand."""

import json

STOP_FIRST = {"maximumPercent": 100, "minimumHealthyPercent": 0}
HERE = [{"type": "memberOf", "expression": "attribute:here exists"}]


def _volume(path):
    return path.strip("/").replace("/", "-")


def definition(family, *containers):
    """``containers``: of each its name, the host paths that it writes to, and other fields."""
    paths = sorted({path for _, written, _ in containers for path in written})
    return {
        "family": family,
        "placementConstraints": HERE,
        "volumes": [{"name": _volume(path), "host": {"sourcePath": path}} for path in paths],
        "containerDefinitions": [
            {"name": name, "image": "x", "command": ["x"], "memoryReservation": 8, **more}
            | {"mountPoints": [{"sourceVolume": _volume(it), "containerPath": it} for it in written]}
            for name, written, more in containers
        ],
    }


def member(
    name, *, writes=(), count=None, after=None, restart=None, restarts_with=(), more=None, **container
):
    """``after``: conditions by member. ``restart``: as ``Member.restart``. ``more``: of its service."""

    def of(project):
        own = f"{project}-{name}"
        service = {"serviceName": own, "taskDefinition": own, "deploymentConfiguration": STOP_FIRST}
        waits = [{"service": f"{project}-{it}", "condition": how} for it, how in (after or {}).items()]
        return {
            "name": name,
            "definition": definition(own, (name, writes, container)),
            "service": service | (more or {}) | ({} if count is None else {"desiredCount": count}),
            "startsAfter": waits,
            "restart": restart,
            "restartsWith": [f"{project}-{it}" for it in restarts_with],
        }

    return of


def spec(name, *members, inactive=(), **more):
    made = [each(name) for each in members]
    return json.dumps({"name": name, "members": made, "inactive": inactive, **more})
