"""The protocol's other rules: the wire, ARNs, pages, texts with units."""

from collections.abc import Callable

import pytest

from synod.api.aws.errors import ApiError, server, throttled
from synod.api.aws.pages import page
from synod.api.aws.protocols.json import dump, load
from synod.api.core.settings import ApiSettings
from synod.api.ecs.arns import EcsArns, Named
from synod.api.ecs.definitions import cpu_units, memory_mib

ARNS = EcsArns("eu-west-3", "123456789012")
PREFIX = "arn:aws:ecs:eu-west-3:123456789012:"


def code_of(call: Callable[..., object], *arguments: object) -> str:
    with pytest.raises(ApiError) as raised:
        call(*arguments)
    return raised.value.code


# -- the wire ---------------------------------------------------------------------------


def test_a_body_is_one_json_object() -> None:
    assert load(b"") == load(b" {} ") == {}
    assert load('{"a": "ä"}'.encode()) == {"a": "ä"}
    bad = [b"{", b"[]", b"7", b"\xff\xfe\xfd", b'{"a": NaN}', b"[" * 100_000, b'{"a":' + b"9" * 5000 + b"}"]
    for body in bad:
        assert code_of(load, body) == "SerializationException", body[:20]


def test_answers_hold_nothing_that_is_not_json() -> None:
    assert dump({"a": "ä\ud800"}) == '{"a":"ä?"}'.encode()


def test_only_what_repeating_may_cure_is_repeated() -> None:
    assert server("x").status == 500
    assert throttled().status == 400
    assert throttled().code == "ThrottlingException"  # which clients repeat whatever its status


# -- ARNs -------------------------------------------------------------------------------


def test_all_forms_are_read() -> None:
    for given in ("abc", f"{PREFIX}task/abc", f"{PREFIX}task/prod/abc"):
        assert ARNS.read_task(given, "prod") == "abc"
    for given in ("abc", f"{PREFIX}container-instance/abc", f"{PREFIX}container-instance/prod/abc"):
        assert ARNS.read_instance(given, "prod") == "abc"
    for given in ("web", f"{PREFIX}service/web", f"{PREFIX}service/prod/web"):
        assert ARNS.read_service(given, "prod") == "web"
    for given, name in (
        ("web", "web"),
        ("web:3", "web:3"),
        (f"{PREFIX}task-definition/web:3", "web:3"),
        (f"{PREFIX}task-definition/web", "web"),
    ):
        assert ARNS.read_definition(given) == name
    assert ARNS.read_cluster(None) == ARNS.read_cluster("") == "default"
    assert ARNS.read_cluster(f"{PREFIX}cluster/prod") == ARNS.read_cluster("prod") == "prod"


def test_what_is_made_is_read_again() -> None:
    assert ARNS.read_any(ARNS.task("prod", "abc")) == Named("task", "prod", "abc")
    assert ARNS.read_any(ARNS.cluster("prod")) == Named("cluster", "", "prod")
    assert ARNS.read_any(ARNS.definition("web:3")) == Named("task-definition", "", "web:3")
    assert ARNS.read_any(f"{PREFIX}service/web") == Named("service", "", "web")


def test_an_arn_of_another_cluster_names_nothing_here() -> None:
    assert ARNS.read_task(f"{PREFIX}task/test/abc", "prod") is None


@pytest.mark.parametrize(
    "given",
    [
        "",
        "a/b",
        "a b",
        "x" * 256,
        "arn:aws:ecs",
        "arn:aws:s3:eu-west-3:123456789012:task/abc",
        "arn:aws:ecs:eu-west-3:999999999999:task/abc",
        f"{PREFIX}service/abc",
        f"{PREFIX}task/a/b/c",
        f"{PREFIX}task/",
        "\ud800",
    ],
)
def test_what_is_no_task_is_refused(given: str) -> None:
    assert code_of(ARNS.read_task, given, "prod") == "InvalidParameterException"


def test_what_is_no_definition_is_refused() -> None:
    for given in ("", "web:", "web:x", "web:-1", "a/b:1", f"{PREFIX}task/web:1"):
        assert code_of(ARNS.read_definition, given) == "InvalidParameterException"


# -- pages ------------------------------------------------------------------------------


def test_a_listing_is_cut_into_pages_that_hold_all_of_it_once() -> None:
    names = [f"{number:03d}" for number in range(250)]
    seen: list[str] = []
    token: str | None = None
    while True:
        wanted = page("ListX", {"maxResults": 40, "nextToken": token})
        found, token = wanted.cut((name for name in names if name > wanted.after), str)
        seen += found
        if token is None:
            break
    assert seen == names
    assert len(found) == 10


def test_a_page_goes_on_where_the_one_before_ended_whatever_came_and_went() -> None:
    names = ["a", "c", "e", "g"]
    found, token = page("ListX", {"maxResults": 2}).cut(iter(names), str)
    assert found == ["a", "c"]
    names = ["a", "b", "d", "g"]  # c and e went, b and d came
    wanted = page("ListX", {"maxResults": 2, "nextToken": token})
    assert wanted.cut((name for name in names if name > wanted.after), str) == (["d", "g"], None)


def test_a_token_of_another_listing_is_refused() -> None:
    token = page("ListX", {"maxResults": 1}).next(True, "a")
    assert page("ListX", {"nextToken": token}).after == "a"
    for operation, params in (
        ("ListY", {"nextToken": token}),
        ("ListX", {"nextToken": token, "family": "web"}),
        ("ListX", {"nextToken": "garbage"}),
        ("ListX", {"nextToken": ""}),
        ("ListX", {"nextToken": "ä"}),
        ("ListX", {"maxResults": 0}),
        ("ListX", {"maxResults": 101}),
    ):
        assert code_of(page, operation, params) == "ValidationException", params


# -- texts with units -------------------------------------------------------------------


def test_cpu_and_memory_are_texts_with_units() -> None:
    assert [cpu_units(text) for text in ("256", "1 vCPU", ".5 vcpu", "0")] == [256, 1024, 512, 0]
    assert [memory_mib(text) for text in ("512", "1 GB", "0.5GB", "300 MB")] == [512, 1024, 512, 300]
    for bad in ("", "x", "-1", "1 TB", "0.3 vCPU", "1e9", "9" * 50):
        assert code_of(cpu_units, bad) == "ClientException"
        assert code_of(memory_mib, bad + " ") == "ClientException"


# -- settings ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("changed", "named"),
    [
        ({"account": "12"}, "account"),
        ({"region": "Us East"}, "region"),
        ({"listen": "8400"}, "listen"),
        ({"verify_signatures": True, "auth": "off"}, "verify_signatures"),
        ({"body_bytes_max": 0}, "body_bytes_max"),
        ({"heartbeat_s": 0.1}, "heartbeat_s"),
    ],
)
def test_settings_are_checked(changed: dict[str, object], named: str) -> None:
    ApiSettings().validate()
    with pytest.raises(ValueError, match=named):
        ApiSettings(**changed).validate()  # type: ignore[arg-type]
