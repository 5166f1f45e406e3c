"""botocore's whole client, with its signatures and retries, in front of an application without a socket."""

from contextlib import closing
from dataclasses import replace
from io import BytesIO
from urllib.parse import urlsplit

import pytest
import trio
from botocore import UNSIGNED, xform_name
from botocore.awsrequest import AWSResponse
from botocore.config import Config
from botocore.exceptions import ClientError
from urllib3 import HTTPResponse

from journal.http import Request
from journal.security.policy import Caller
from synod.server.services import SERVICES
from tests.support.api.signed import ELSEWHERE, KEY, SECRET, World


def application(mode):
    return replace(World(mode).app, services=SERVICES)


def refusal(app, session, service, operation, params, *, is_signed=True):
    """Return the error that a client raises, having sent its call once."""
    sent = []

    def send(request, **_):
        url, body = urlsplit(request.url), request.body or b""
        body = (
            body.encode() if isinstance(body, str) else body.read() if hasattr(body, "read") else bytes(body)
        )
        headers = {
            name.lower(): it.decode() if isinstance(it, bytes) else it for name, it in request.headers.items()
        }
        sent.append(Request(request.method, url.path, url.query, headers, body, Caller(address=ELSEWHERE)))
        reply = trio.run(app.respond, sent[-1])
        raw = HTTPResponse(BytesIO(b"" if request.method == "HEAD" else reply.body), preload_content=False)
        return AWSResponse(
            request.url, reply.status, {"content-type": reply.content_type, **reply.headers}, raw
        )

    signing = {} if is_signed else {"signature_version": UNSIGNED}
    config = Config(parameter_validation=False, inject_host_prefix=False, **signing)
    keys = {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET}
    client = session.create_client(
        service, "us-east-1", endpoint_url="http://localhost:1", config=config, **keys
    )
    client.meta.events.register("before-send", send)
    with closing(client), pytest.raises(ClientError) as raised:
        getattr(client, xform_name(operation))(**params)
    assert len(sent) == 1, "it is not retried"
    return raised.value.response["Error"]
