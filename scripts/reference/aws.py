"""``docs/reference/aws-services.md``: the services, their calls, and the parameters that take no effect."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from botocore.loaders import Loader

from cluster.records.protections import Protection
from synod.api.aws.model import load
from synod.api.aws.parameters import Declared, Exemption, declared_by, members_of
from synod.api.core.calls import Service
from synod.server.services import SERVICES

INTRODUCTION = """# AWS services

`make reference` writes this page from the handlers of [the API](ecs-api.md).

A call that is not listed is refused as unsupported. Every parameter of a listed call takes effect, unless it
is listed below as:

- **stored only**: it is kept with the resource, and described where AWS describes it. It does nothing else.
- **ignored**: it is accepted and has no effect, for the reason given.
- **refused**: a call that uses the feature fails. A value that turns it off may be accepted.
- **[not enforced](#not-enforced)**: a protection that Synod cannot give. The call fails, unless an operator
  has accepted that.

A parameter that AWS has added since this version of Synod is refused by name, whichever botocore is
installed. Differences in behaviour, and the keys of attribute maps, are on each service's page:
[ECS and Logs](ecs-api.md), [load balancers](load-balancers.md), [service discovery](networking.md),
[secrets](secrets.md), and [events, queues and schedules](events.md).

Some values are refused too. In ECS: a lifecycle hook whose `targetType` is not `PAUSE`, a
`deploymentController` other than `ECS`, and the `launchType` `MANAGED_INSTANCES`. In SSM: a `DataType` other
than `text` (such as `aws:ec2:image`).

Tag keys that begin with `aws:` are reserved, but Logs, SQS, EventBridge and Scheduler accept them.
"""
NOT_ENFORCED = """
## Not enforced

Synod cannot give these protections, so it refuses a request that asks for one. For files written for AWS,
an operator can accept them by name, for all clusters and teams:

```console
$ synod unenforced accept kms vpc-isolation
```

**An accepted protection protects nothing**, and `synod status` names it. The call logs
`api.parameter_warning` with the resource, and returns the warning in the header `x-synod-warnings` (a JSON
list), which `synod apply` prints. `synod unenforced refuse` undoes the acceptance.

A resource that has such a setting already keeps it, and can be updated in other respects. So can a family of
definitions whose latest revision has it, even a deregistered one.
Values that ask for nothing need no acceptance: false, empty,
`DISABLED`, AWS's default keys such as `alias/aws/ssm`, and the instance types `optimal` and `default_x86_64`.

| name | asked for by | why, and what to do instead |
|---|---|---|"""
KINDS = {"refused": "Refused", "stored": "Stored only", "ignored": "Ignored"}


def aws_services() -> str:
    """Return the whole page."""
    titled = [(_title(service), service) for service in SERVICES]
    lines = [INTRODUCTION, "| service | calls |", "|---|---|"]
    lines += [f"| {title} (`{it.name}`) | {', '.join(_served(it))} |" for title, it in titled]
    lines.append(NOT_ENFORCED)
    asked_by = {
        protection.value: [protection.asked_by] * bool(protection.asked_by) for protection in Protection
    }
    for title, service in titled:
        for calls, parameters, name in _rows(service, "unenforced"):
            asked_by[name].append(f"{calls} ({title}): {parameters}")
    lines += [f"| `{it}` | {'; '.join(asked_by[it])} | {it.why} |" for it in Protection]
    for title, service in titled:
        sections = {effect: list(_rows(service, kind)) for kind, effect in KINDS.items()}
        if any(sections.values()):
            lines += ["", f"## {title}"]
        for effect, rows in sections.items():
            if rows:
                lines += ["", f"{effect}:", ""]
                lines += _items(rows)
    return "\n".join(lines) + "\n"


def _items(rows: list[tuple[str, str, str]]) -> Iterator[str]:
    """Yield the items of a list, in which rows with the same reason share one."""
    by_reason: dict[str, list[str]] = defaultdict(list)
    for calls, parameters, reason in rows:
        by_reason[reason].append(f"{calls}: {parameters}")
    yield from (f"- {row}" for row in by_reason.pop("", ()))
    yield from (f"- {'; '.join(same)} ({reason})" for reason, same in by_reason.items())


def _title(service: Service[Any]) -> str:
    return str(Loader().load_service_model(service.name, "service-2")["metadata"]["serviceId"])


def _served(service: Service[Any]) -> Iterator[str]:
    """Yield the operations, except those whose handler only explains why it refuses."""
    for name, handler in sorted(service.handlers.items()):
        declared = declared_by(handler)
        if not declared or any(each != Exemption("refused") for each in declared.values()):
            yield name


def _rows(service: Service[Any], wanted: str) -> Iterator[tuple[str, str, str]]:
    """Yield calls, parameters and reason, for the parameters with the same exemption in the same calls."""
    operations = load(service.name, service.version).operations
    calls: dict[tuple[str, Exemption], list[str]] = defaultdict(list)
    for name in _served(service):
        for exempt in _exempt(declared_by(service.handlers[name]) or {}, operations[name].input):
            calls[exempt].append(name)
    paths: dict[tuple[str, str], list[str]] = defaultdict(list)
    for (path, (kind, reason, _)), names in calls.items():
        if kind == wanted:
            paths[", ".join(names), reason].append(f"`{path}`")
    for (called, reason), found in sorted(paths.items()):
        yield called, ", ".join(sorted(found)), reason


def _exempt(declared: Declared, shape: Any, where: str = "") -> Iterator[tuple[str, Exemption]]:
    for name, member in members_of(shape).items():
        inner = declared.get(name, {})
        if isinstance(inner, Exemption):
            yield where + name, inner
        else:
            yield from _exempt(inner, member, f"{where}{name}.")
