"""The packed models say what botocore's own do."""

import pytest
from botocore.model import ServiceModel

from synod.api.aws import sqs
from synod.api.aws.model import load
from synod.server.services import SERVICES
from tests.support.api.models import LOADER


def whole(shape, seen=()):
    if shape is None or shape.name in seen:
        return None
    inner = {name: getattr(shape, name) for name in ("member", "key", "value") if hasattr(shape, name)}
    inner |= getattr(shape, "members", {})
    parts = {name: whole(it, (*seen, shape.name)) for name, it in inner.items()}
    return shape.name, shape.type_name, shape.metadata, shape.serialization, list(parts.items())


@pytest.mark.parametrize("service", SERVICES, ids=lambda it: it.name)
def test_a_model_has_the_operations_and_errors_of_botocore(service):
    ours = load(service.name, service.version)
    described = LOADER.load_service_model(service.name, "service-2", service.version)
    theirs = ServiceModel(sqs.in_both_protocols(described)[0] if service.name == "sqs" else described)
    assert list(ours.operations) == theirs.operation_names and ours.operations.get("Nothing") is None
    assert {code: whole(it) for code, it in ours.errors.items()} == {
        it.error_code: whole(it) for it in theirs.error_shapes
    }
    for name in service.handlers:
        one, other = ours.operations[name], theirs.operation_model(name)
        assert (whole(one.input), whole(one.output)) == (whole(other.input_shape), whole(other.output_shape))
        assert one is ours.operations[name] and one.uri == other.http["requestUri"]
