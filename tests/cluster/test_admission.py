"""A scheduler with a provider admits and revokes the agents of its pools, and no other identity."""

import pytest

from cluster.access.admission import GRANTED, PERMANENTLY, binding_key, grant_key, instance_for
from cluster.access.roles import BINDINGS
from journal.offers import Delete, Mutation, Put
from journal.security.identity import Role
from journal.security.records import Token, issued_key, pack_revoked, revoked_key, token_key
from tests.cluster.test_policy import caller, may

NEW, OTHER = instance_for("prod", "workers", "m1"), "5f0c2a" * 5 + "00"
TOKEN, KEY = Token("agent", NEW, (), 2_000_000_000), token_key("1")
SPACE = {grant_key("s"): GRANTED, binding_key(NEW): b"prod", binding_key(OTHER): b"prod"}
REVOKE = Put(revoked_key(f"agent/{NEW}"), PERMANENTLY)
STEPS: list[Mutation] = [Put(binding_key(NEW), b"prod"), Put(KEY, TOKEN.pack()), Delete(KEY), REVOKE]


def is_allowed(mutation: Mutation, changes: dict[bytes, bytes | None] | None = None) -> bool:
    space = {KEY: TOKEN.pack()} | SPACE | (changes or {})
    present = {key: value for key, value in space.items() if value is not None}
    return not may(caller(Role.SCHEDULER, "s"), mutation, space=present, expect=((mutation.key, 0),))


@pytest.mark.parametrize("step", STEPS)
def test_each_step_needs_the_grant_and_the_cluster(step: Mutation) -> None:
    own = BINDINGS + b"scheduler/s"
    assert is_allowed(step) and is_allowed(step, {own: b"test prod", grant_key("s"): b"yes\r\n"})
    assert not is_allowed(step, {grant_key("s"): None, grant_key("another"): GRANTED})
    assert not is_allowed(step, {grant_key("s"): b"no"})
    assert not is_allowed(step, {own: b"test production"})


@pytest.mark.parametrize(
    "value",
    [
        *(TOKEN._replace(role=role).pack() for role in Role if role is not Role.AGENT),
        TOKEN._replace(name="").pack(),
        TOKEN._replace(name=OTHER).pack(),
        TOKEN._replace(name=instance_for("prod", "workers", "unbound")).pack(),
        TOKEN._replace(hosts=("api.example",)).pack(),
        TOKEN._replace(used_by="a key").pack(),
        TOKEN.pack().replace(b"2000000000", b'"never"'),
        TOKEN.pack().replace(f'"{NEW}"'.encode(), b"[]"),
        *(b"", b"[]", b"{}", b"\xff"),
    ],
)
def test_a_token_is_only_for_a_bound_agent_of_a_pool(value: bytes) -> None:
    assert not is_allowed(Put(KEY, value))


@pytest.mark.parametrize("key", [issued_key(f"agent/{NEW}"), revoked_key(f"agent/{NEW}")])
def test_no_token_for_an_agent_that_has_joined_or_was_revoked(key: bytes) -> None:
    assert not is_allowed(Put(KEY, TOKEN.pack()), {key: b"{}"})


@pytest.mark.parametrize(
    "mutation",
    [
        Put(binding_key(NEW), b"prod test"),
        Put(binding_key(NEW), b"test"),
        Put(binding_key(OTHER), b"prod"),
        Delete(binding_key(NEW)),
        Put(revoked_key(f"agent/{OTHER}"), PERMANENTLY),
        Put(revoked_key(f"operator/{NEW}"), PERMANENTLY),
        Put(REVOKE.key, pack_revoked(0)),
        Put(REVOKE.key, PERMANENTLY, caller(Role.SCHEDULER, "s").identity.leases.start),
        Delete(REVOKE.key),
        Put(grant_key("another"), GRANTED),
    ],
)
def test_nothing_else_is_bound_or_revoked_and_nothing_is_undone(mutation: Mutation) -> None:
    assert not is_allowed(mutation)


@pytest.mark.parametrize("token", [TOKEN._replace(name=OTHER), TOKEN._replace(role="operator")])
def test_other_tokens_are_not_deleted(token: Token) -> None:
    assert not is_allowed(Delete(KEY), {KEY: token.pack()})
