"""docs/reference/history-format.md is enough to write a checker from.

``the_page_is_enough`` shows it on a recorded run of real nodes, which ``test_run.py`` has.
"""

from __future__ import annotations

import ast
from pathlib import Path

from tests.synod.chaos import small_checker


def test_it_knows_nothing_of_the_project() -> None:
    tree = ast.parse(Path(small_checker.__file__).read_text())
    imported = {node.module for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}
    imported |= {name.name for node in ast.walk(tree) if isinstance(node, ast.Import) for name in node.names}
    assert imported == {
        "__future__",
        "json",
        "re",
        "bisect",
        "collections.abc",
        "pathlib",
        "typing",
        "msgpack",
    }
