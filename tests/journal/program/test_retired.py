"""Deletion of retired identities' records. ``rpc/server/test_identity.py`` uses real certificates."""

from types import SimpleNamespace

import pytest

from journal.program.retired import MARGIN_S, deletions
from journal.security.records import PERMANENT_SERIAL, Issued, issued_key, pack_revoked, revoked_key

WHO, SETTLED, EXPIRES_S = "agent/a", 10, 1_000
LATE = EXPIRES_S + MARGIN_S + 1
RETIRED, ISSUED = pack_revoked(PERMANENT_SERIAL), Issued(5, "ca", EXPIRES_S).pack()


def due(revocation=RETIRED, issued=ISSUED, revoked_at=SETTLED, clocks_s=(LATE,)):
    revoked = {revoked_key(WHO): SimpleNamespace(value=revocation, mod=revoked_at)}
    known = {issued_key(WHO): SimpleNamespace(value=issued, mod=3)} if issued else {}
    return deletions(revoked, known, SETTLED, clocks_s)


def test_deletion_is_conditional_on_unchanged_revocation_and_certificate_records():
    assert [offer.expect for offer in due()] == [((revoked_key(WHO), SETTLED), (issued_key(WHO), 3))]


def test_revocation_of_a_machine_that_never_got_a_certificate_is_deleted_at_once():
    assert due(issued=None, clocks_s=(0,))


def test_revocation_is_deleted_once_its_certificate_has_expired_by_a_majority_of_the_voters_clocks():
    assert due(clocks_s=(LATE, 0, LATE))


@pytest.mark.parametrize(
    "change",
    [
        pytest.param({"clocks_s": (LATE - 1,)}, id="within the margin"),
        pytest.param({"clocks_s": (0, LATE, EXPIRES_S)}, id="one clock is ahead"),
        pytest.param({"clocks_s": (LATE, EXPIRES_S)}, id="half are no majority"),
        pytest.param({"revocation": pack_revoked(6)}, id="an operator's revocation"),
        pytest.param({"revoked_at": SETTLED + 1, "issued": None}, id="just revoked"),
        pytest.param({"issued": Issued(PERMANENT_SERIAL + 1, "ca", EXPIRES_S).pack()}, id="readmitted"),
        pytest.param({"issued": b"?"}, id="invalid certificate"),
        pytest.param({"revocation": b"?"}, id="invalid revocation"),
    ],
)
def test_revocation_is_kept_unless_it_is_permanent_and_its_certificate_has_surely_expired(change):
    assert not due(**change)
