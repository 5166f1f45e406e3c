"""``python -m synod.soak``: see ``synod.soak.run``."""

import sys

from synod.soak.run import main

if __name__ == "__main__":
    sys.exit(main())
