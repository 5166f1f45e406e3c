"""A cluster with processes of a release beside those of this version."""

from collections.abc import Sequence
from pathlib import Path

from synod.local import LocalCluster


class Mixed(LocalCluster):
    """A local cluster, some of whose nodes are run by the release."""

    source: Path
    old: set[str]

    def _command(self, name: str, command: Sequence[str]) -> list[str]:
        words = super()._command(name, command)
        return ["env", f"PYTHONPATH={self.source}", *words] if name in self.old else words
