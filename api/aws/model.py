"""A service's own model, as botocore ships it: which operations there are, and what each holds.

A shape is botocore's (``botocore.model``): ``type_name``, ``members``, ``metadata``, ``serialization``...
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from functools import cache
from typing import Any

from botocore.loaders import Loader
from botocore.model import ServiceModel

from api.aws import sqs


@dataclass(frozen=True, slots=True, eq=False)
class Operation:
    """One call of a service. ``input`` and ``output`` are shapes; None where there is nothing."""

    name: str
    input: Any
    output: Any
    method: str
    uri: str
    """As the rest protocols have it, such as ``/v1/jobs/{jobId}?x=y``."""
    status: int
    """Of a good answer."""


@dataclass(frozen=True, slots=True, eq=False)
class Model:
    """A service, as its clients know it."""

    name: str
    """botocore's name of it, such as ``elbv2``."""
    signing_name: str
    """What requests are signed for, such as ``elasticloadbalancing``. Services may share one."""
    version: str
    protocols: frozenset[str]
    target_prefix: str
    """What ``X-Amz-Target`` begins with; "" where no protocol of the service has it."""
    json_version: str
    namespace: str
    """Of the answer's XML."""
    operations: Mapping[str, Operation]
    errors: Mapping[str, Any]
    """Shapes, by code."""
    former: Model | None = None
    """The same service in the query protocol, where older clients still speak that..."""
    former_codes: Mapping[str, str] = field(default_factory=dict)
    """...and what its errors are called there."""


@cache
def load(name: str, version: str | None = None) -> Model:
    """Return the model of a service by botocore's name of it, the newest one unless told otherwise."""
    description = Loader().load_service_model(name, "service-2", api_version=version)
    if name != "sqs":
        return _model(name, description)
    json, query = (
        replace(_model(name, each), former_codes=sqs.QUERY_CODES)
        for each in sqs.in_both_protocols(description)
    )
    return replace(json, former=query)


def _model(name: str, description: Mapping[str, Any]) -> Model:
    found = ServiceModel(description, name)
    metadata = found.metadata
    operations = {}
    for each in found.operation_names:
        operation = found.operation_model(each)
        http = operation.http
        operations[each] = Operation(
            each,
            operation.input_shape,
            operation.output_shape,
            http.get("method", "POST"),
            http.get("requestUri", "/"),
            http.get("responseCode", 200),
        )
    return Model(
        name=name,
        signing_name=found.signing_name,
        version=found.api_version,
        protocols=frozenset(metadata.get("protocols") or [metadata["protocol"]]),
        target_prefix=metadata.get("targetPrefix", ""),
        json_version=metadata.get("jsonVersion", "1.1"),
        namespace=metadata.get("xmlNamespace", ""),
        operations=operations,
        errors={shape.error_code: shape for shape in found.error_shapes},
    )
