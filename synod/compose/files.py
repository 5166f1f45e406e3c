"""From Compose files to a project: ``load``, then ``translate``. PURE."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from synod.compose.load import File, Loaded
from synod.compose.load.source import naming
from synod.compose.translate import Translated, translate
from synod.compose.translate.grants import ReadSecret, no_files


def project_of(
    files: Sequence[File], loaded: Loaded, *, processes: bool = False, read_secret: ReadSecret = no_files
) -> Translated:
    """Return what the cluster is to run for loaded files, with all notes. Raises ``InputInvalid``."""
    with naming(", ".join(file.name for file in files)):
        made = translate(loaded.model, processes, read_secret)
    spec = replace(made.spec, inactive=loaded.inactive, former_names=loaded.former_names)
    spec = replace(spec, start_first=start_first(loaded.model))
    return Translated(spec, (*loaded.notes, *made.notes))


def start_first(model: Mapping[str, Any]) -> tuple[str, ...]:
    updates = {name: it.get("deploy", {}).get("update_config", {}) for name, it in model["services"].items()}
    return tuple(name for name, update in updates.items() if update.get("order") == "start-first")
