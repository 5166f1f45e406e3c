"""An AWS service's model, as botocore ships it: its operations, with their input and output shapes.

A shape is botocore's (``botocore.model``): ``type_name``, ``members``, ``metadata``, ``serialization``...
"""

import gzip
import json
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from dataclasses import field, replace
from functools import cache
from typing import Any

from botocore.loaders import JSONFileLoader, Loader
from botocore.model import ServiceModel

from journal.util.lazy import dataclass
from synod.api.aws import sqs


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
def regions() -> tuple[str, ...]:
    """Return the names of AWS's commercial regions."""
    [aws] = (it for it in Loader().load_data("partitions")["partitions"] if it["id"] == "aws")
    return tuple(name for name in aws["regions"] if name != "aws-global")


@cache
def service_names() -> list[str]:
    """Return botocore's names of all of AWS's services."""
    return list(Loader().list_available_services("service-2"))


def operation_names(name: str) -> list[str]:
    """Return all operations of a service, without keeping its model in memory."""
    return list(_packed_description(name)["operations"])


def _packed_description(name: str, version: str | None = None) -> Any:
    """``load_service_model`` would first look into the directories of all 400 services."""
    loader = Loader(file_loader=_PackingLoader())
    version = version or loader.determine_latest_version(name, "service-2")
    return loader.load_data(f"{name}/{version}/service-2")


@cache
def load(name: str, version: str | None = None) -> Model:
    """Return the model of a service by botocore's name of it, the newest one unless told otherwise."""
    if name != "sqs":
        return _unpacked(name, _packed_description(name, version))
    description = Loader().load_service_model(name, "service-2", api_version=version)
    current, query = (
        replace(_model(name, each), former_codes=sqs.QUERY_CODES)
        for each in sqs.in_both_protocols(description)
    )
    return replace(current, former=query)


class _OnDemand[T](Mapping[str, T]):
    """Values that are made when they are first asked for. A process uses few of a model's."""

    def __init__(self, names: Mapping[str, object], make: Callable[[str], T]) -> None:
        self._names, self._make = names, cache(make)

    def __getitem__(self, name: str) -> T:
        if name not in self._names:
            raise KeyError(name)
        return self._make(name)

    def __contains__(self, name: object) -> bool:
        return name in self._names

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


class _PackingLoader(JSONFileLoader):  # type: ignore[misc]
    """Packs a description while it parses it: the memory of a whole one would never go back to the system."""

    def load_file(self, file_path: str) -> Any:
        for suffix, opened in ((".json", open), (".json.gz", gzip.open)):
            with suppress(FileNotFoundError), opened(file_path + suffix, "rb") as file:
                return json.loads(file.read(), object_hook=_packed)
        return None


def _packed(part: dict[str, Any]) -> Any:
    """Return a part of a description without its documentation; a shape or an operation as JSON."""
    if isinstance(part.get("documentation"), str):
        del part["documentation"]
    is_whole = isinstance(part.get("type"), str) or (isinstance(part.get("name"), str) and "http" in part)
    return json.dumps(part, separators=(",", ":")) if is_whole else part


def _model(name: str, description: Mapping[str, Any]) -> Model:
    return _unpacked(name, json.loads(json.dumps(description), object_hook=_packed))


def _unpacked(name: str, description: dict[str, Any]) -> Model:
    shapes, operations = description["shapes"], description["operations"]
    description["shapes"] = _OnDemand(shapes, lambda shape: json.loads(shapes[shape]))
    description["operations"] = _OnDemand(operations, lambda each: json.loads(operations[each]))
    found = ServiceModel(description, name)
    errors = (found.shape_for(shape) for shape, text in shapes.items() if '"exception":true' in text)
    metadata = found.metadata

    def operation(each: str) -> Operation:
        model = found.operation_model(each)
        http = model.http
        return Operation(
            each,
            model.input_shape,
            model.output_shape,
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
        operations=_OnDemand(operations, operation),
        errors={shape.error_code: shape for shape in errors},
    )
