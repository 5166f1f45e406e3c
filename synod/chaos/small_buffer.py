"""``python -m synod.chaos.small_buffer FILE ...``: ``synod.chaos.clock`` with a small LevelDB write buffer.

With the default size, a node under this workload rarely writes a table, so no fault would hit such a write.
"""

import sys

from journal.storage import leveldb
from synod.chaos import clock

BUFFER_BYTES_MIN, BUFFER_BYTES_MAX = 1 << 20, 2 << 20

if __name__ == "__main__":
    leveldb.WRITE_BUFFER_BYTES_MIN, leveldb.WRITE_BUFFER_BYTES_MAX = BUFFER_BYTES_MIN, BUFFER_BYTES_MAX
    sys.exit(clock.main())
