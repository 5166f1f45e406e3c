"""Tells an offer that is sent again from another one under the same id. PURE.

The fold answers a repeated id with its first verdict, whatever the offer. A client that numbers its offers
wrongly would so be told "accepted" of a write that never happens. The fold cannot change, since all versions
must decide alike. So the verdict is checked against the log before it leaves the leader.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from journal.errors import InvalidRequest, JournalError
from journal.offers import ADJUST, DELETE, EXPIRED, Verdict, raw_offers

OffersAt = Callable[[Iterable[int]], Mapping[int, Any]]
"""Returns the raw offers that made some revisions, as far as the log has them. Raises ``InvalidRequest``."""


def compared(data: bytes, verdicts: list[Verdict], offers_at: OffersAt) -> list[Verdict] | JournalError:
    """Return the verdicts of a checked batch, or the error if one of them belongs to another offer."""
    try:
        firsts = offers_at(verdict for verdict in verdicts if isinstance(verdict, int))
    except InvalidRequest as error:
        return error
    checked = list(verdicts)
    for index, (offer, verdict) in enumerate(zip(raw_offers(data), verdicts, strict=True)):
        if not isinstance(verdict, int) or _is_withdrawal(offer):
            continue
        if (first := firsts.get(verdict)) is None:
            checked[index] = EXPIRED
        elif first != offer:
            others = ". The batch's other offers were decided: Outcome says how" if len(verdicts) > 1 else ""
            return InvalidRequest(
                f"offers[{index}].sequence",
                f"this client has used {offer[0]} for another offer, accepted at revision {verdict}."
                f" This one was not applied: give each offer a new number{others}",
            )
    return checked


def _is_withdrawal(offer: Any) -> bool:
    """Whoever gives up on an offer sends one under its id that is always rejected, to learn its fate."""
    mutations = offer[6]
    return [each[0] for each in mutations] == [DELETE, ADJUST] and mutations[0][1] == mutations[1][1]
