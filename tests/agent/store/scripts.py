"""Twenty ordinary scripts, and the project that they live in."""

BASH, SH, PYTHON = (
    "#!/usr/bin/env bash\nset -euo pipefail\n",
    "#!/bin/sh\nset -e\n",
    "#!/usr/bin/env python3\n",
)

PROJECT = {
    "data/rows.csv": ("north,3\nsouth,4\n", 0o644),
    "data/read only.txt": ("fixed\n", 0o444),
    "private/key": ("secret\n", 0o600),
    "lib/common.sh": ('greet() { echo "hello from $(basename "${BASH_SOURCE[0]}")"; }\n', 0o644),
    "lib/logging_utils.py": ("LEVEL = 'tracked, though Git would ignore it'\n", 0o644),
    "tools.py": ("def double(n):\n    return 2 * n\n", 0o644),
    "bin/helper": ('#!/bin/sh\necho "helper got $*"\n', 0o750),
    ".env": ("COLOUR=blue\n", 0o600),
    ".gitignore": ("log*\nbuild\\\n", 0o644),
}

SCRIPTS = {
    "beside.sh": SH + 'cd "$(dirname "$0")"\nmkdir -p results\necho 42 > results/answer.txt\nls -A data',
    "source.sh": BASH
    + """here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/lib/common.sh"
main() { greet | tee "$here/greeting"; }
if [[ "${BASH_SOURCE[0]}" == "$0" ]]; then main; fi""",
    "named.sh": BASH + 'echo "usage: $(basename "$0"), line $LINENO" | tee "$(readlink -f "${0%.sh}").out"',
    "not-sourced.sh": BASH + "(return 0 2>/dev/null) || echo run > ran",
    "again.sh": SH + 'if [ "$1" = inner ]; then echo inner; else "$0" inner; grep -c inner "$0"; fi',
    "arguments.sh": SH + 'printf "<%s>" "$@"; cat; bin/helper "$#"',
    "modes.sh": SH
    + 'stat -c "%a %n" private private/key data/* bin/helper modes.sh\n'
    + "cp -p private/key key.copy\nchmod 640 key.copy",
    "edits.sh": SH + "echo east,5 >> data/rows.csv\nsed -i s/north/west/ data/rows.csv\ncat data/rows.csv",
    "links.sh": SH + "mkdir runs\necho 9 > runs/epoch-9\nln -s epoch-9 runs/last\nln runs/epoch-9 runs/same",
    "fails.sh": BASH + "trap 'echo cleaning up' EXIT\nfalse | true\necho not reached",
    "jobs.sh": BASH + 'for n in 1 2 3; do (echo $n > "part $n") & done\nwait\ncat part*',
    "dotenv.sh": SH + '[ ! -f "$(dirname "$0")/.env" ] || . "$(dirname "$0")/.env"\necho "${COLOUR:-none}"',
    "above.sh": SH + 'cat "$(dirname "$0")/../shared.txt"',
    "inherits.sh": SH + 'echo "${FLAVOUR:-plain}"',
    "imports.py": PYTHON
    + "import tools\nfrom lib import logging_utils\nprint(tools.double(2), logging_utils.LEVEL)",
    "report.py": PYTHON
    + '''"""Adds up."""
from __future__ import annotations
import csv, pathlib
here = pathlib.Path(__file__).resolve()
total = sum(int(row[1]) for row in csv.reader((here.parent / "data/rows.csv").read_text().splitlines()))
here.with_suffix(".txt").write_text(f"{__doc__} {total}")''',
    "options.py": PYTHON
    + """import argparse, sys
parser = argparse.ArgumentParser()
parser.add_argument("words", nargs="*")
print(parser.prog, parser.parse_args().words, __name__, [name for name in dir() if name[0] != "_"])
sys.exit(3)""",
    "pool.py": PYTHON
    + """import multiprocessing
def square(n):
    return n * n
if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        print(pool.map(square, range(4)))""",
    "pickles.py": PYTHON
    + """import inspect, os, pickle
class Model:
    weight = 1
print(inspect.getsource(Model), pickle.loads(pickle.dumps(Model())).weight)
with os.fdopen(os.open("model.pickle", os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
    pickle.dump(Model(), file)""",
    "other.awk": '#!/usr/bin/awk -f\nBEGIN { getline row < "data/rows.csv"; print row > "first"; print row }',
}

SAID_BEFOREHAND = {
    ("dotenv.sh", "far"): "not sent, as hidden or ignored: .env",
    ("above.sh", "far"): "it uses a path above its directory",
    ("inherits.sh", "near"): 'pass -e FLAVOUR="$FLAVOUR"',
    ("inherits.sh", "far"): 'pass -e FLAVOUR="$FLAVOUR"',
}
"""The runs that differ from a direct one, and what their submission says."""
