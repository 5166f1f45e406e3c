"""Each service that botocore knows and Synod does not serve is refused in words that its client reads."""

import pytest
from botocore.session import Session

from synod.api.auth.gate import Auth
from synod.server.services import SERVICES
from tests.support.api.unsupported import application, refusal

VALUES = {"KvsARN": "arn:aws:cloudfront::123456789012:key-value-store/abc"}


def required(model, operation):
    """Return the parameters without which a client cannot make a URL."""
    shape = model.operation_model(operation).input_shape
    names = shape.required_members if shape else ()
    return {name: VALUES.get(name, "abc") for name in names if shape.members[name].type_name == "string"}


@pytest.mark.client("botocore")
@pytest.mark.timeout(600)
def test_every_other_service_is_refused():
    app, wrong = application(Auth.REQUIRE), {}
    for number, service in enumerate(
        sorted({*Session().get_available_services()} - {it.name for it in SERVICES})
    ):
        if number % 20 == 0:  # a session keeps every model that it has loaded
            session = Session()
        model = session.get_service_model(service)
        _, operation = min((len(required(model, name)), name) for name in model.operation_names)
        # Bearer tokens and SigV4a need more than a key and botocore.
        is_signed = model.signature_version != "bearer" and service != "cloudfront-keyvaluestore"
        error = refusal(app, session, service, operation, required(model, operation), is_signed=is_signed)
        if "is not supported here" not in error["Message"] or error["Code"].isdigit():
            wrong[service] = error
    assert not wrong
