"""A node that is refused says where its identity came from."""

import os
import subprocess
import sys


def test_a_node_names_the_variable_that_gave_it_an_unusable_identity(tmp_path):
    node = "node --node 1 --dir node --listen 127.0.0.1:1 --cluster a --create --members 1=127.0.0.1:1"
    done = subprocess.run(
        [sys.executable, "-m", "synod", *node.split()],
        cwd=tmp_path,
        env={**os.environ, "SYNOD_IDENTITY": str(tmp_path / "gone")},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 1 and "SYNOD_IDENTITY names that directory" in done.stdout + done.stderr
