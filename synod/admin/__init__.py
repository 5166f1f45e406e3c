"""Administration of a running cluster's members and history, for the commands and for programs."""

from journal import moved as _moved  # noqa: F401  # keeps the released import paths
