"""What a caller writes never becomes a header, a page or an element of an answer."""

import json
from dataclasses import replace
from xml.etree import ElementTree

from synod.server.services import SERVICES
from tests.agent.world import world
from tests.api.virtual import api_process
from tests.support.api.callers import GIVEN, call_of, model_of, sample

HOSTILE = '\r\nplanted: 1\r\n\r\n"]]><planted/>\x1b'


def hostile(value):
    if isinstance(value, dict):
        return {name: hostile(item) for name, item in value.items()}
    if isinstance(value, list):
        return [hostile(item) for item in value]
    return value + HOSTILE if isinstance(value, str) else value


async def test_every_operation_answers_hostile_text_as_data(tmp_path, autojump_clock):
    echoed = set()
    async with world(tmp_path) as here, api_process(here) as app:
        for service in SERVICES:
            for name in service.handlers:
                shape = model_of(service.name, service.version).operation_model(name).input_shape
                params = hostile(sample(shape, GIVEN.get(service.name, {}))) if shape else {}
                request = call_of("admin", service, name, params)
                reply = await app.respond(replace(request, headers={**request.headers, "host": "<planted/>"}))
                assert reply.status < 500, name
                assert "planted" not in f"{reply.headers} {reply.content_type}", name
                assert reply.headers["x-content-type-options"] == "nosniff"
                is_xml = reply.content_type.startswith("text/xml")
                if is_xml:
                    assert not any(
                        "planted" in each.tag for each in ElementTree.fromstring(reply.body).iter()
                    ), name
                elif reply.body:
                    assert "json" in reply.content_type and isinstance(json.loads(reply.body), dict), name
                if b"planted" in reply.body:
                    echoed.add(is_xml)
    assert echoed == {True, False}
