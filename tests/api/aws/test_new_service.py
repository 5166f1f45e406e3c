"""A new AWS service is one package and one line: here is one, made up, that the core has never heard of."""

import ast
import json
import re
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from botocore.loaders import Loader

from cluster.codec import Record
from cluster.update import Table
from synod import api
from synod.api.auth.audit import ApiAudit
from synod.api.auth.policy.builtin import Builtin, Permissions
from synod.api.auth.policy.needs import Need
from synod.api.aws import errors, tags
from synod.api.aws.arns import Arns
from synod.api.aws.parameters import acts_on, handlers_in
from synod.api.core.app import App
from synod.api.core.calls import Service
from synod.server.services import SERVICES
from tests.agent.world import world
from tests.api.virtual import Client, Failed, api_process, call_with


def structure(**members: str):
    return {"type": "structure", "members": {name: {"shape": shape} for name, shape in members.items()}}


MODEL = {
    "metadata": {
        "apiVersion": "2030-01-01",
        "endpointPrefix": "widgets",
        "protocol": "json",
        "jsonVersion": "1.1",
        "targetPrefix": "Widgets",
    },
    "operations": {
        name: {
            "name": name,
            "http": {"method": "POST", "requestUri": "/"},
            "input": {"shape": given},
            "output": {"shape": "Page"},
        }
        for name, given in {"PutWidget": "Put", "OpenWidget": "Put", "ListWidgets": "List"}.items()
    },
    "shapes": {
        "Text": {"type": "string"},
        "Number": {"type": "integer"},
        "Names": {"type": "list", "member": {"shape": "Text"}},
        "Tags": {"type": "map", "key": {"shape": "Text"}, "value": {"shape": "Text"}},
        "Put": structure(Name="Text", Tags="Tags", Colour="Text"),
        "List": structure(Most="Number", From="Text"),
        "Page": structure(Names="Names", Rest="Text"),
    },
}
PAGINATORS = {"ListWidgets": {"limit_key": "Most", "input_token": "From", "output_token": "Rest"}}


@dataclass(frozen=True, slots=True, kw_only=True)
class Widget(Record):
    tags: Mapping[str, str] = field(default_factory=dict)


WIDGETS = Table(Widget, lambda name: b"widget/" + name.encode(), b"widget/")


@acts_on("Name Tags", serves="PutWidget OpenWidget")
async def put_widget(call):
    await WIDGETS.update(call.api.journal, call.get("Name"), lambda _: tags.tagged(Widget(), call.params))
    return {}


@acts_on("Most From")
async def list_widgets(call):
    names, more = call.paginate(await call.api.list(WIDGETS))
    return {"Names": names, **more}


def on_widget(call):
    yield Need(f"widgets:{call.operation}", call.arns.arn("widgets", f"widget/{call.get('Name')}"))


SERVICE = Service(
    name="widgets",
    version="2030-01-01",
    handlers=handlers_in(sys.modules[__name__]),
    arns=Arns,
    rights={"PutWidget": on_widget, "OpenWidget": on_widget},
    permissions=Permissions(
        shared=["widgets:List*"], named={"widgets:*": ["widget/"]}, sessions=["widgets:OpenWidget"]
    ),
    errors={errors.BAD_TAG: "UglyTag"},
)


async def test_a_service_from_outside_gets_all_of_the_kit(tmp_path, monkeypatch, autojump_clock) -> None:
    models = tmp_path / "models" / SERVICE.name / SERVICE.version
    models.mkdir(parents=True)
    (models / "service-2.json").write_text(json.dumps(MODEL))
    (models / "paginators-1.json").write_text(json.dumps({"pagination": PAGINATORS}))
    monkeypatch.setattr(Loader, "CUSTOMER_DATA_PATH", str(tmp_path / "models"))
    monkeypatch.setattr("tests.api.virtual.LOADER", Loader())

    services = (*SERVICES, SERVICE)
    builtin = Builtin(service.permissions for service in services)
    call_with(monkeypatch, builtin.team("web"))
    audit = ApiAudit(tmp_path / "audit.log", builtin.secret_reads, builtin.sessions)
    async with world(tmp_path) as here, api_process(here) as app:
        widgets = Client(App(app.api, services, audit=audit), SERVICE.name)
        await widgets("PutWidget", Name="web-a", Tags={"k": "v"})
        await widgets("OpenWidget", Name="web-b")
        assert await WIDGETS.get(here.journal, "web-a") == Widget(tags={"k": "v"})
        first = await widgets("ListWidgets", Most=1)
        assert first["Names"] == ["web-a"]
        assert await widgets("ListWidgets", From=first["Rest"]) == {"Names": ["web-b"]}
        for error, params in {
            "AccessDeniedException": {"Name": "db-a"},
            "UglyTag": {"Name": "web-a", "Tags": {"aws:k": ""}},
            "Colour is not supported": {"Name": "web-a", "Colour": "red"},
        }.items():
            with pytest.raises(Failed, match=error):
                await widgets("PutWidget", **params)
    entries = map(json.loads, (tmp_path / "audit.log").read_text().splitlines())
    assert [it["resource"].rpartition("/")[2] for it in entries if it["event"] == "exec"] == ["web-b"]


def test_the_core_names_no_service() -> None:
    """Neither in an import nor in a string, docstrings aside."""
    root, names = Path(api.__file__).parent, "|".join(service.name for service in SERVICES)
    for file in (root / "../server/main.py", root / "auth/audit.py", *(root / "core").glob("*.py")):
        nodes = list(ast.walk(ast.parse(file.read_text())))
        docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
        texts = [str(it.value) for it in nodes if isinstance(it, ast.Constant) and it not in docstrings]
        texts += [node.module for node in nodes if isinstance(node, ast.ImportFrom)]
        assert not [text for text in texts if re.search(rf"(^|:|^synod\.api\.)({names})($|[:.])", text)], file
