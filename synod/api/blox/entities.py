"""ECS's tasks and container instances in Blox's shapes, from an event's detail or a description. PURE."""

from collections.abc import Mapping
from typing import Any

from synod.api.stream.event import iso

Shown = Mapping[str, Any]


def task(shown: Shown) -> Shown:
    times = _some(shown, "createdAt", "startedAt", "stoppedAt")
    overrides = [
        {"command": [], "environment": [], **_some(one, "name", "command", "environment")}
        for one in shown["overrides"]["containerOverrides"]
    ]
    entity = {
        **_arns(shown, "cluster", "containerInstance", "task", "taskDefinition"),
        **_some(shown, "desiredStatus", "lastStatus", "startedBy", "stoppedReason"),
        **{name: at if isinstance(at, str) else iso(at) for name, at in times.items()},
        "containers": [_container(one) for one in shown["containers"]],
        "overrides": {"containerOverrides": overrides, **_some(shown["overrides"], "taskRoleArn")},
    }
    return _item(shown, entity)


def instance(shown: Shown) -> Shown:
    entity = {
        **_arns(shown, "cluster", "containerInstance"),
        **_some(shown, "agentConnected", "status"),
        **({"EC2InstanceID": shown["ec2InstanceId"]} if shown.get("ec2InstanceId") else {}),
        "attributes": [{"name": one["name"], "value": one.get("value")} for one in shown["attributes"]],
        "registeredResources": [_resource(one) for one in shown["registeredResources"]],
        "remainingResources": [_resource(one) for one in shown["remainingResources"]],
        "versionInfo": _some(shown["versionInfo"], "agentHash", "agentVersion", "dockerVersion"),
    }
    return _item(shown, entity)


def _item(shown: Shown, entity: Shown) -> Shown:
    return {"metadata": {"entityVersion": str(shown["version"])}, "entity": entity}


def _container(shown: Shown) -> Shown:
    bindings = [
        _some(one, "bindIP", "containerPort", "hostPort", "protocol") for one in shown["networkBindings"]
    ]
    return {
        **_arns(shown, "container"),
        **_some(shown, "name", "lastStatus", "exitCode", "reason"),
        "networkBindings": bindings,
    }


def _resource(shown: Shown) -> Shown:
    is_set = shown["type"] == "STRINGSET"
    value = ",".join(shown.get("stringSetValue") or ()) if is_set else str(shown["integerValue"])
    return {**_some(shown, "name", "type"), "value": value}


def _arns(shown: Shown, *names: str) -> Shown:
    return {f"{name}ARN": shown[f"{name}Arn"] for name in names}


def _some(shown: Shown, *names: str) -> Shown:
    return {name: shown[name] for name in names if shown.get(name) is not None}
