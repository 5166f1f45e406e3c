"""What each operation of Parameter Store needs: its action, on each parameter or path that it names."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from api.auth.policy.needs import Need, by_action
from api.aws.arns import Arns
from api.core.calls import Call, Needs
from api.ssm.names import arn_of, read_name


def on_parameters(call: Call[Arns]) -> Iterator[Need]:
    one = call.get("Name") or call.get("ResourceId") or call.get("Path")
    for name in [one] if one else call.get("Names", []):
        yield Need(f"ssm:{call.operation}", arn_of(call, read_name(name).name))


RIGHTS: Mapping[str, Needs[Arns]] = {
    "AddTagsToResource": on_parameters,
    "DeleteParameter": on_parameters,
    "DeleteParameters": on_parameters,
    "DescribeParameters": by_action("ssm"),
    "GetParameter": on_parameters,
    "GetParameterHistory": on_parameters,
    "GetParameters": on_parameters,
    "GetParametersByPath": on_parameters,
    "LabelParameterVersion": on_parameters,
    "ListTagsForResource": on_parameters,
    "PutParameter": on_parameters,
    "RemoveTagsFromResource": on_parameters,
    "UnlabelParameterVersion": on_parameters,
}
