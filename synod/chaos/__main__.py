"""``python -m synod.chaos``: see ``synod.chaos.run``."""

import sys

from synod.chaos.run import main

if __name__ == "__main__":
    sys.exit(main())
