"""Join tokens."""

from __future__ import annotations

import os

import pytest

from journal.security.identity import Role
from journal.security.records import Token
from journal.security.tokens import JoinToken, TokenInvalid, parse_token

TOKEN = JoinToken(Role.AGENT, "ab" * 32, os.urandom(16))


def test_a_token_is_read_as_it_is_written():
    assert parse_token(f" {TOKEN}\n") == TOKEN
    assert TOKEN.secret.hex() not in TOKEN.digest


@pytest.mark.parametrize(
    "text", ["", "nonsense", str(TOKEN)[:-1], str(TOKEN).replace("agent", "king")], ids=range(4)
)
def test_what_is_none_is_refused_and_not_repeated(text):
    with pytest.raises(TokenInvalid, match="copy all of it") as refused:
        parse_token(text)
    assert not text or text not in str(refused.value)


def test_it_is_valid_once_and_for_a_time():
    token = Token("agent", "a1", (), expires_s=1_000)
    assert token.why_not("key", 999) == ""
    assert "valid until 1970-01-01 00:16:40" in token.why_not("key", 1_000)
    used = token._replace(used_by="key")
    assert used.why_not("key", 999) == ""  # an answer was lost
    assert "used already, for agent/a1" in used.why_not("another", 999)
