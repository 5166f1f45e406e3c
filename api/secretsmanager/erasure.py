"""Erases deleted secrets, with their values, when their recovery window is over."""

from __future__ import annotations

from collections.abc import Mapping

from cluster import keys
from cluster.controller.scan import Page, Scan
from cluster.secrets.store import erasure
from cluster.secrets.versions import is_expired
from journal.offers import Offer


class Erasure(Scan):
    name = "erasure"

    def __init__(self, interval_s: float) -> None:
        super().__init__(keys.NAMED_SECRETS, interval_s)

    def expire(self, page: Page, now: float) -> Mapping[bytes, Offer]:
        return {key: erasure(key, at.mod) for key, at in page if is_expired(at.value, now)}
