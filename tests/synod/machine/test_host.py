"""A worker needs an iptables that works, not only one that is installed."""

import os

import pytest

from synod.machine import host
from synod.machine.folder import MachineError

pytestmark = pytest.mark.system

WITHOUT_MODULES = """#!/bin/sh
case "$*" in *addrtype*) echo 'Extension addrtype revision 0 not supported' >&2; exit 4; esac
"""


def test_a_kernel_without_the_modules_is_refused_with_their_package(tmp_path, monkeypatch):
    host.require_network_tools()
    (tmp_path / "iptables").write_text(WITHOUT_MODULES)
    (tmp_path / "iptables").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    with pytest.raises(MachineError, match="Extension addrtype") as refusal:
        host.require_network_tools()
    assert "kernel-modules-extra" in refusal.value.hint

    (tmp_path / "unshare").symlink_to("/bin/false")  # as for a user other than root
    assert not host.iptables_error()
