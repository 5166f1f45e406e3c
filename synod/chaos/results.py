"""Writes the files of a finished run: ``history.jsonl``, ``run.json`` and ``report.html``."""

import json
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from synod.chaos.harness import Harness
from synod.chaos.judge import RunResult
from synod.chaos.page import write_page


def write_results(harness: Harness, files: Sequence[Path], result: RunResult, **facts: Any) -> Path:
    """Return the report's path. ``facts`` has ``seed``, ``nodes``, ``rounds`` and the command ``again``."""
    _merge(files, harness.folder / "history.jsonl")
    about = {
        "ok": result.ok,
        "result": result.word(harness.excused),
        "problems": result.problems,
        "verdict": result.text,
        "counts": result.counts,
        "rules": result.rules,
        "clients": {name: kind for client in harness.clients for name, kind in client.names().items()},
        **facts,
    }
    (harness.folder / "run.json").write_text(json.dumps(about, indent=2) + "\n")
    return write_page(harness.folder)


def _merge(files: Sequence[Path], target: Path) -> None:
    """Merge the files' lines into ``target`` in time order, dropping torn last lines."""
    lines = [
        (json.loads(line)["t"], line)
        for file in files
        if file.exists()
        for line in file.read_text(encoding="utf-8").splitlines(keepends=True)
        if line.endswith("\n")
    ]
    lines.sort(key=lambda item: item[0])
    target.write_text("".join(line for _, line in lines), encoding="utf-8")
