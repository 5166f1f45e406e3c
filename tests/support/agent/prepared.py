"""``python -m synod`` after statements of a test's. Unlike a start by ``nsenter``, this one can be forked."""

import sys

from synod.cli import main

MODULE = "tests.support.agent.prepared"


def prepared(statements, *words):
    """Return the command for ``synod WORDS``."""
    return [sys.executable, "-m", MODULE, *words, statements]


if __name__ == "__main__":
    exec(sys.argv.pop(), {})
    main()
