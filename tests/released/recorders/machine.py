"""A server of 1.0.0 that has restored a backup under the old id. That release counted revisions from 1970.

``backup`` was written before that restore, and ``unrestored`` is the server as it was then.
"""

import json
from pathlib import Path
from typing import Any

from tests.released.recorders.nodes import BASE_PORT
from tests.released.release import Release

RESTORE = """
import os, shutil, sys
from pathlib import Path
from unittest.mock import Mock
from cluster.records import UnknownTasks
from journal.security.authority import LIFE
from synod.admin.enrolment import make_authority
from synod.machine import restoring
from synod.machine.folder import MachineFolder
from synod.machine.plan import Machine

data, cluster = Path(sys.argv[1]), sys.argv[2]
os.environ["SYNOD_MACHINE_DIR"] = str(data / "restored")
folder = MachineFolder()
(folder.path / "node").mkdir(parents=True)
machine = Machine(cluster, "db-1a2b", "127.0.0.1", "1a2b", True, node=1, is_founder=True, is_node_made=True)
folder.write(machine.with_roles("server"))
folder.set_endpoints(["127.0.0.1:7401"])
make_authority(cluster, 1, "127.0.0.1", folder.identity("node"), "db", folder.identity("operator"), LIFE)
shutil.copytree(folder.path, data / "unrestored", symlinks=True)
backup = restoring.read_backup(data / "backup")
restoring.restore_node(folder, Mock(), backup, folder.identity("node"), UnknownTasks.KEEP)
"""
"""As ``synod machine create`` and ``synod machine restore`` do it, which also start the processes."""


def record(synod: Release, data: Path) -> dict[str, Any]:
    with synod.running(f"--nodes 1 --agents 0 --tls off --base-port {BASE_PORT}"):
        synod("put", "k", "v")
        synod("snapshot", "save", str(data / "backup"))
    cluster = json.loads((synod.folder / "cluster.json").read_text())["cluster"]
    synod.python("-c", RESTORE, str(data), cluster)
    return {"cluster": cluster}
