"""An HAProxy that would refuse every configuration is not taken for one."""

import pytest

from balancer.haproxy import HaproxyTooOld, find_haproxy


@pytest.mark.parametrize("version", ["2.6.12-1", "2.10.0", "3.0.11", "unknown"])
def test_it_needs_version_2_6(tmp_path, monkeypatch, version):
    def install(name, says):
        (program := tmp_path / name / "haproxy").parent.mkdir()
        program.write_text(f"#!/bin/sh\necho '{says}'\n")
        program.chmod(0o755)
        monkeypatch.setenv("PATH", str(program.parent))
        return str(program)

    install("old", "HAProxy version 2.4.22-f8e3218 2023/02/14 - https://haproxy.org/")
    with pytest.raises(HaproxyTooOld, match=r"is version 2\.4, expected 2\.6 or later"):
        find_haproxy()
    assert install("new", f"HAProxy version {version}") == find_haproxy()
