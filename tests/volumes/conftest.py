"""The commands' fixture, for the tests of this directory."""

from tests.synod.cli.conftest import synod

__all__ = ["synod"]
