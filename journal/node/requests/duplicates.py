"""Distinguishes a retried offer from a different offer that reuses its id. PURE.

The fold returns the first verdict for a repeated id, whatever the content. A client that reuses an id by
mistake would therefore get "accepted" for a write that never happens. The fold cannot be changed, since all
versions must decide alike, so the leader checks the verdict against the log before it responds.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from journal.errors import InvalidRequest, JournalError
from journal.intake.proposals import Reply
from journal.intake.rewrites import is_rewrite_of
from journal.offer_parts import KEY, KIND, MUTATIONS, SEQUENCE
from journal.offers import ADJUST, DELETE, EXPIRED, Verdict, raw_offers
from journal.util.lazy import dataclass

OffersAt = Callable[[Iterable[int]], Mapping[int, Any]]
"""Returns the raw offers of the given revisions, if the log still has them. Raises ``InvalidRequest``."""


@dataclass(frozen=True, slots=True)
class ComparingReply:
    """Passes the verdicts of the batch ``data`` on to ``reply``, once they are ``compared``."""

    data: bytes
    reply: Reply
    offers_at: OffersAt

    def __call__(self, result: list[Verdict] | JournalError) -> None:
        self.reply(
            result if isinstance(result, JournalError) else compared(self.data, result, self.offers_at)
        )


def compared(data: bytes, verdicts: list[Verdict], offers_at: OffersAt) -> list[Verdict] | JournalError:
    """Return a batch's verdicts, or an error if the log shows that an id was used for a different offer."""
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
        elif first != offer and not is_rewrite_of(first, offer):
            others = ". The batch's other offers were decided: Outcome says how" if len(verdicts) > 1 else ""
            return InvalidRequest(
                f"offers[{index}].sequence",
                f"this client has used {offer[SEQUENCE]} for another offer, accepted at revision {verdict}."
                f" This one was not applied: give each offer a new number{others}",
            )
    return checked


def _is_withdrawal(offer: Any) -> bool:
    """Detect a withdrawal: an always-rejected offer sent under an abandoned id, to learn its outcome."""
    mutations = offer[MUTATIONS]
    kinds = [mutation[KIND] for mutation in mutations]
    return kinds == [DELETE, ADJUST] and mutations[0][KEY] == mutations[1][KEY]
