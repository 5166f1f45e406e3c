"""Run the commands of a release's source tree."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class Release:
    """The commands of a source tree, and a local cluster that they run."""

    def __init__(self, source: Path, folder: Path) -> None:
        self.source = source
        self.folder = folder

    def __call__(self, *arguments: str, stdin: str = "") -> str:
        """Run a command on the cluster; return what it printed."""
        end = arguments.index("--") if "--" in arguments else len(arguments)
        words = (*arguments[:end], "--dir", str(self.folder), *arguments[end:])
        return self.python("-m", "synod", *words, stdin=stdin)

    def python(self, *arguments: str, stdin: str = "") -> str:
        """Run Python with this release's packages; return what it printed."""
        with self.start(*arguments) as process:
            out, err = process.communicate(stdin)
        if process.returncode:
            raise RuntimeError(f"{' '.join(arguments)}: {out}{err}")
        return out

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        """Start Python with this release's packages."""
        return subprocess.Popen(
            [sys.executable, *arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=self.source,
            env=os.environ | {"PYTHONPATH": str(self.source)},
        )

    def set_agent_options(self, *options: str) -> None:
        """Give the stopped cluster's agents options that ``synod up`` lacks."""
        file = self.folder / "cluster.json"
        file.write_text(json.dumps(json.loads(file.read_text()) | {"agent_args": options}))

    @contextmanager
    def running(self, options: str = "") -> Iterator[None]:
        """Run the cluster during the block, without the machine's Docker or HAProxy."""
        if "--no-detect" in self("up", "--help"):
            options += " --no-detect"
        try:
            self("up", "--detach", "--timeout", "120", *options.split())
            yield
        finally:
            self("down")
