"""A request for each route of Blox."""

import json
import re
from uuid import UUID

from synod.api.blox import daemon, state
from synod.api.blox.rest import dialect
from synod.api.core.ports import port
from tests.agent.world import CLUSTER
from tests.support.api.callers import arn


def of_blox(app, hub, task):
    """Yield a request for each call, in an order in which the environment exists."""
    calls = [*state.calls(hub), *daemon.CALLS]
    respond = port(app, dialect(app.api, calls))
    ends = ("", "/rollback", "/deployments", "/deployments/1", "/deployments/1/stop")
    paths = [
        *(f"environments/e{end}" for end in ends),
        f"tasks/{CLUSTER}/{arn('ecs', f'task/{task}')}",
        f"instances/{CLUSTER}/{arn('ecs', 'container-instance/i')}",
    ]
    body = json.dumps({"name": "e", "instanceGroup": {"cluster": CLUSTER}, "taskDefinition": "f"}).encode()
    for method, pattern, _ in sorted(calls, key=lambda call: ("POST", "GET", "PUT", "DELETE").index(call[0])):
        path = next(path for path in (*paths, pattern) if re.fullmatch(pattern, path))
        query = "entityVersion=1" if path.startswith("stream/") else ""
        if (method, path) == ("POST", "environments/e/deployments"):
            query = f"deploymentToken={UUID(int=0)}"
        yield (
            respond,
            method,
            f"/v1/{path}",
            query,
            b"" if method == "GET" else body,
        )
