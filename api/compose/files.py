"""From Compose files to a project: ``load``, then ``translate``. PURE."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from api.compose.load import File, Loaded
from api.compose.load.source import naming
from api.compose.translate import Translated, translate


def project_of(files: Sequence[File], loaded: Loaded, *, processes: bool = False) -> Translated:
    """Return what the cluster is to run for loaded files, with all notes. Raises ``InputInvalid``."""
    with naming(", ".join(file.name for file in files)):
        made = translate(loaded.model, processes)
    spec = replace(made.spec, inactive=loaded.inactive, former_names=loaded.former_names)
    return Translated(spec, (*loaded.notes, *made.notes))
