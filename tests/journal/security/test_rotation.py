"""The steps of a CA rotation."""

from journal.security.records import Authorities, Issued
from journal.security.rotation import following, waits_for

START = Authorities(("old", "new"))
OLD, NEW = (Issued(serial=10, authority=name, expires_s=100) for name in ("old", "new"))


def waiting(authorities, issued, revoked=None, nodes=(1, 2), now=50):
    return waits_for(authorities, "new", nodes, issued, revoked or {}, now)


def test_new_ca_signs_for_all_roles_once_the_member_nodes_have_renewed():
    assert waiting(START, {"node/1": NEW, "agent/a": OLD}) == ["node/2"]  # it has no certificate record
    assert waiting(START, {"node/1": NEW, "node/2": NEW, "node/3": OLD, "agent/a": OLD}) == []


def test_old_ca_is_removed_once_all_unexpired_and_unrevoked_identities_have_renewed():
    second = following(START)
    assert second == Authorities(("old", "new"), signs=1)
    issued = {
        "node/1": NEW,
        "node/2": NEW,
        "agent/a": OLD,
        "agent/gone": OLD._replace(expires_s=50),
        "agent/taken": OLD,
        "agent/of-the-old-cluster": OLD._replace(before_restore=True),
        "api/b": NEW,
    }
    assert waiting(second, issued, {"agent/taken": 11}) == ["agent/a"]
    assert following(second) == Authorities(("new",))
