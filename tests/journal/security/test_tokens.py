"""Join tokens."""

import os

import pytest

from journal.security.identity import Role
from journal.security.records import Token
from journal.security.tokens import JoinToken, TokenInvalid, parse_token

TOKEN = JoinToken(Role.AGENT, "ab" * 32, os.urandom(16))


def test_token_round_trips_through_its_string_form():
    assert parse_token(f" {TOKEN}\n") == TOKEN
    assert TOKEN.secret.hex() not in TOKEN.digest


@pytest.mark.parametrize(
    "text", ["", "nonsense", str(TOKEN)[:-1], str(TOKEN).replace("agent", "king")], ids=range(4)
)
def test_invalid_token_is_rejected_without_echoing_it(text):
    with pytest.raises(TokenInvalid, match="copy all of it") as refused:
        parse_token(text)
    assert not text or text not in str(refused.value)


def test_token_is_single_use_and_expires():
    token = Token("agent", "a1", (), expires_s=1_000)
    assert token.why_not("key", 999) == ""
    assert "valid until 1970-01-01 00:16:40" in token.why_not("key", 1_000)
    used = token._replace(used_by="key")
    assert used.why_not("key", 999) == ""  # a retry after a lost response
    assert "used already, for agent/a1" in used.why_not("another", 999)
