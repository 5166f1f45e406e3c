"""Programs that follow the manual of the last release keep working: what they import, send and type."""

import json
from pathlib import Path

from tests.released.conftest import LATEST
from tests.released.promises import commands, resolves, wire

PROMISED = json.loads((Path(__file__).parent / LATEST / "promises.json").read_text())


def test_every_method_field_and_value_of_the_protocols_is_there():
    assert set(PROMISED["wire"]) - set(wire()) == set()


def test_every_command_has_its_options():
    today = commands()
    gone = {
        words: sorted(set(options) - set(today.get(words, ())))
        for words, options in PROMISED["commands"].items()
    }
    assert {words: options for words, options in gone.items() if options or words not in today} == {}


def test_every_python_name_in_its_manual_resolves():
    assert "journal.client.connect" in PROMISED["names"]
    assert [name for name in PROMISED["names"] if not resolves(name)] == []
