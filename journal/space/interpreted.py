"""Stub for the ``cython`` module if Cython is not installed: reports that the code is not compiled. PURE."""

from typing import Final

compiled: Final = False
