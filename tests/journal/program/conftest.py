"""Fixtures that the node process tests borrow from the CLI tests."""

from __future__ import annotations

from tests.synod.cli.conftest import synod as synod
