"""Fixtures that the node process tests borrow from the RPC and CLI tests."""

from tests.journal.rpc.conftest import dead_endpoint as dead_endpoint
from tests.synod.cli.conftest import synod as synod
