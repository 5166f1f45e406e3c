"""Remembers which cached images took a secret login to pull, so that no tenant runs another's."""

import json
from pathlib import Path

from agent.supervision.state import write_json

IMAGES_MAX = 10_000
"""The oldest are forgotten. An engine holds far fewer."""


class PrivateImages:
    """For each such image's id, the tenants that the registry has given it to. ``folder`` is the agent's."""

    def __init__(self, folder: Path) -> None:
        self._file = folder / "docker-private.json"

    def admits(self, image_id: str, tenant: str) -> bool:
        tenants = self._read().get(image_id)
        return tenants is None or tenant in tenants

    def note_pull(self, image_id: str, tenant: str, *, took_secret: bool) -> None:
        """Record a successful pull. ``tenant``: empty for other tasks."""
        before = self._read()
        after = {each: tenants for each, tenants in before.items() if each != image_id}
        if took_secret:
            after[image_id] = sorted({*before.get(image_id, ()), tenant})
        if after != before:
            write_json(str(self._file), dict(list(after.items())[-IMAGES_MAX:]))

    def _read(self) -> dict[str, list[str]]:
        try:
            return dict(json.loads(self._file.read_bytes()))
        except FileNotFoundError:
            return {}
