"""What the tests of a node as a process take from those of its edge and of the commands."""

from __future__ import annotations

from tests.journal.rpc.conftest import _patient as _patient
from tests.synod.cli.conftest import synod as synod
