"""``synod user`` before it asks a cluster: what it refuses, and what it does to AWS's files."""

from pathlib import Path

import pytest

from synod.admin.profiles import Profile
from synod.api.auth.policy.principals import Attached, User
from synod.cli.app import run

CONFIG = "# mine\n[profile ci]\noutput = text\nregion = old\n\n[profile work] ; SSO\nsso_session = work\n"


@pytest.fixture(autouse=True)
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("AWS_CONFIG_FILE", "config")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", "credentials")
    monkeypatch.setattr("synod.cli.user.with_journal", lambda *_: pytest.fail("a cluster was asked"))
    Path("config").write_text(CONFIG)
    Path("credentials").write_text("[ci]\naws_access_key_id=AKIASYNODOLD\nendpoint_url=https://one.example")


def test_a_profile_is_written_and_all_else_is_kept() -> None:
    Profile("ci").write("AKIASYNODNEW", "a%b", {"region": "new"})
    Profile("default").write("AKIASYNOD2", "c", {"region": "r"})
    kept = CONFIG.replace("output = text\nregion = old", "region = new\noutput = text")
    assert Path("config").read_text() == f"{kept}\n[default]\nregion = r\n"
    settings = Profile("ci").settings
    assert (settings["aws_access_key_id"], settings["aws_secret_access_key"]) == ("AKIASYNODNEW", "a%b")


@pytest.mark.parametrize(
    ("words", "policy", "why"),
    [
        ("ann", "", "choose its permissions"),
        ("a/b --admin", "", "1 to 64 letters"),
        ("ann --team a:b", "", "not a cluster's name"),
        ("work --admin", "", "and is not Synod's"),
        ("ci --admin --endpoint-url https://two.example", "", "is for another API"),
        ("ann --admin --profile a]\n[b", "", "1 to 64 letters"),
        ("ann --admin --endpoint-url https://a/\nregion=b", "", "--endpoint-url"),
        ("ann --admin --endpoint-url http://[", "", "--endpoint-url"),
        ("ann --policy p", "{", "p: Expecting property name"),
        ("ann --policy p", '{"Statement": [], "Statement": []}', "'Statement' appears twice"),
        ("ann --policy p", '{"Statement": {"Effect": "Allow"}}', "p: Statement[0].Action"),
        (
            "ann --policy p",
            '{"Statement": {"Effect": "Deny", "Action": "ecs:StopTsak", "Resource": "*"}}',
            "did you mean ecs:StopTask?",
        ),
        pytest.param("ann --policy p", "[" * 30_000, "p: ", id="deep"),
        pytest.param("ann --policy p", " " * 40_000, "at most 32768 bytes", id="large"),
    ],
)
def test_what_is_wrong_is_said_first(
    words: str, policy: str, why: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("p").write_text(policy)
    assert run(["user", "create", "--endpoints", "127.0.0.1:1", *words.split(" ")]) != 0
    assert why in capsys.readouterr().err
    assert Path("config").read_text() == CONFIG


def test_the_list_names_a_misspelled_deny_that_is_stored(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    document = {"Statement": {"Effect": "Deny", "Action": "ecs:StopTsak", "Resource": "*"}}
    ann = User(policies=(Attached(name="p", document=document),))
    monkeypatch.setattr("synod.cli.user.with_journal", lambda *_: {"ann": ann})
    assert run(["user", "list", "--endpoints", "127.0.0.1:1"]) == 0
    assert "ann: policy p: Statement[0].Action: 'ecs:StopTsak' matches no action" in capsys.readouterr().out
