"""A bug in code that reads the user's input is not reported as the user's mistake."""

from unittest.mock import Mock

import pytest

from synod.cli import joining, machine_setup, sql
from synod.commands import service_edits

READERS = {
    "synod.cli.sql.query": lambda: sql.sql.main(["select 1", "--endpoints", "127.0.0.1:1"]),
    "synod.cli.joining.parse_token": lambda: joining.check_token("token", ""),
    "synod.cli.machine_setup.parse_machine_token": lambda: machine_setup.join_machine(
        text=None, roles=None, address=None, foreground=None, placement=None
    ),
    "synod.commands.service_edits.options_in": lambda: service_edits._set_no_entrypoint({}, True),
}


@pytest.mark.parametrize("reader", READERS)
def test_only_the_readers_own_error_is_misuse(reader, monkeypatch):
    bug = ValueError("too many values to unpack")
    monkeypatch.setattr(sql, "load_state", Mock())
    monkeypatch.setattr(reader, Mock(side_effect=bug))
    with pytest.raises(ValueError) as raised:
        READERS[reader]()
    assert raised.value is bug
