"""All text that people give to Synod is UTF-8, with or without a byte-order mark. No encoding is guessed."""

import subprocess
import sys

import pytest

from journal.util.text import decode_text
from schedulers.pools.provider_program import ProviderFailed, read_description, read_machines
from synod.admin.profiles import Profile
from synod.api.aws.errors import ApiError
from synod.api.aws.protocols import json as aws_json
from synod.api.mesos import wire as mesos_wire
from synod.files.json_text import InputInvalid
from synod.history.format import HistoryInvalid, load
from synod.jobs.files import Choice

TEXT = '{"name": "größe"}\r\n'
NOT_UTF_8 = {
    "UTF-16": TEXT.encode("utf-16"),
    "UTF-16 without a mark": '{"name": "size"}\n'.encode("utf-16-be"),  # these bytes are valid UTF-8
    "UTF-32": TEXT.encode("utf-32"),
    "Windows-1252": TEXT.encode("cp1252"),
}
in_other_encodings = pytest.mark.parametrize("data", NOT_UTF_8.values(), ids=NOT_UTF_8)
NOWHERE, NO_API = ("--endpoints", "127.0.0.1:1"), ("--endpoint-url", "http://127.0.0.1:1")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
def test_a_byte_order_mark_is_dropped(encoding):
    assert decode_text(TEXT.encode(encoding)) == TEXT


def test_the_position_of_a_wrong_byte_includes_the_byte_order_mark():
    with pytest.raises(ValueError, match=r"^byte 4 is not UTF-8 text$"):
        decode_text(b"\xef\xbb\xbfa\xff")


@in_other_encodings
@pytest.mark.parametrize(
    "command",
    ["offer", "apply", "job run", "run --image nginx --env-file", "user create ann --policy"],
)
def test_a_command_names_the_file_that_is_not_utf_8(synod, tmp_path, command, data):
    (file := tmp_path / "input.json").write_bytes(data)
    done = synod(*command.split(), str(file), *(NO_API if command == "apply" else NOWHERE))
    assert done.code == 64 and f"{file}: byte " in done.err and "is not UTF-8 text" in done.err, done


@in_other_encodings
@pytest.mark.parametrize(
    "command", ["secret login registry.example -u ann", "join -", "webhook add chat -", "put --map key -"]
)
def test_a_command_refuses_standard_input_that_is_not_utf_8(synod, command, data):
    done = synod(*command.split(), *NOWHERE, stdin=data)
    assert done.code == 64 and "is not UTF-8 text" in done.err, done


@in_other_encodings
def test_the_root_of_a_ca_must_be_utf_8(synod, data):
    done = synod("lb", "acme", "--root", "-", *NOWHERE, stdin=data)
    assert done.code == 64 and "is not UTF-8 text" in done.err, done


def test_aws_credentials_with_a_byte_order_mark_are_rewritten_without(tmp_path, monkeypatch):
    (file := tmp_path / "credentials").write_text("[other]\r\nregion = x\r\n", "utf-8-sig")
    monkeypatch.setenv("AWS_SHARED_CREDENTIALS_FILE", str(file))
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    Profile("ann").write("key", "secret", {})
    assert file.read_bytes().startswith(b"[other]\nregion = x\n\n[ann]\n")


@in_other_encodings
@pytest.mark.parametrize(
    ("read", "error"),
    [
        (aws_json.load, ApiError),
        (mesos_wire.parse, mesos_wire.Invalid),
        (read_description, ProviderFailed),
        (read_machines, ProviderFailed),
    ],
)
def test_requests_and_output_of_providers_must_be_utf_8(read, error, data):
    with pytest.raises(error, match="is not UTF-8 text"):
        read(data)


@in_other_encodings
def test_a_history_must_be_utf_8(tmp_path, data):
    (file := tmp_path / "client.jsonl").write_bytes(data)
    with pytest.raises(HistoryInvalid, match=r"client\.jsonl:1: not JSON in UTF-8"):
        load([file])


@pytest.mark.parametrize("name", [".gitignore", ".synodignore"])
@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le"])
def test_an_ignore_file_in_utf_16_is_refused_since_it_would_ignore_nothing(tmp_path, name, encoding):
    (tmp_path / name).write_text("*.pem\n", encoding)
    with pytest.raises(InputInvalid, match=rf"{name}: byte \d+ is not UTF-8 text"):
        Choice(str(tmp_path), pytest.fail).add_default()


@pytest.mark.slow
def test_ignored_names_match_in_a_locale_that_is_not_utf_8(tmp_path):
    (tmp_path / ".gitignore").write_text("schlüssel\n", "utf-8")
    (tmp_path / "schlüssel").touch()
    (tmp_path / "run").touch()
    program = f"from synod.jobs.files import Choice; c = Choice('{tmp_path}', print)\n"
    program += "c.add_default(); print(*c.paths)"
    locale = {"LC_ALL": "C", "PYTHONUTF8": "0"}
    assert subprocess.check_output([sys.executable, "-c", program], env=locale) == b"run\n"
