"""docs/reference/history-format.md is sufficient for writing an independent checker.

``test_run.py`` shows this by calling ``assert_small_checker_agrees`` on a history recorded from real nodes.
"""

import ast
from pathlib import Path

from tests.synod.chaos import small_checker


def test_independent_second_history_checker_imports_nothing_from_the_project() -> None:
    tree = ast.parse(Path(small_checker.__file__).read_text())
    imported = {node.module for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}
    imported |= {name.name for node in ast.walk(tree) if isinstance(node, ast.Import) for name in node.names}
    assert imported == {
        "json",
        "re",
        "bisect",
        "collections.abc",
        "pathlib",
        "typing",
        "msgpack",
    }
