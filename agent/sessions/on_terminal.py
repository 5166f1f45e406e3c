"""Makes its standard input the controlling terminal of its session, then executes the given command.

A program of its own: between fork and exec a process with threads may do next to nothing.
"""

import fcntl
import os
import sys
import termios

if __name__ == "__main__":
    fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    os.execv(sys.argv[1], sys.argv[1:])
