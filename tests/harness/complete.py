"""Fail if a test ran in neither set of CI: ``python -m tests.harness.complete TIMES...``.

TIMES are the files that the runs wrote. Beside each, a ``.sets`` file has the set of every test.
"""

import ast
import json
import sys
from pathlib import Path

OUTSIDE_CI = ("tests/conformance/", "tests/synod/machine/providers.py", "tests/hosts/")
"""``make conformance`` and ``make test-hosts`` run these."""


def defined(root):
    """Yield the test functions in the source, including those in files that pytest does not collect."""
    for file in sorted(root.glob("tests/**/*.py")):
        path = file.relative_to(root).as_posix()
        if not path.startswith(OUTSIDE_CI) and "node_modules" not in file.parts:
            for node in ast.parse(file.read_text()).body:
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
                    yield f"{path}::{node.name}"


def not_run(root, collected, ran):
    functions = {test.partition("[")[0] for test in collected}
    return sorted((set(collected) - set(ran)) | (set(defined(root)) - functions))


def main(*times):
    sets = {}
    for file in times:
        sets |= json.loads(Path(file).with_suffix(".sets").read_text())
    ran = [test for file in times for test in json.loads(Path(file).read_text())]
    long = [test for test, name in sets.items() if name == "long"]
    missing = not_run(Path.cwd(), sets, [*ran, *long])
    for test in missing:
        print(f"ran in neither `make test` nor `make test-system`: {test}")
    print(f"{len(ran)} tests ran, {len(missing)} did not, {len(long)} are for `make test-long`")
    return 1 if missing else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
