"""No team owns another's names."""

from __future__ import annotations

from contextlib import suppress
from itertools import permutations

import pytest
import trio

from api.auth.policy.needs import Need
from api.auth.policy.principals import Attached, Principal, User, user_key
from api.auth.policy.teams import overlap
from api.services import BUILTIN
from cluster.ops import ClusterError
from journal.offers import Offer, Put
from synod.admin import users
from tests.agent.world import world


def team(*clusters):
    return Attached(name="team", clusters=clusters)


def test_two_teams_are_refused_exactly_where_their_policies_share_a_name():
    names = ("web", "web-", "web-staging", "web-staging-2", "web-stage", "web_staging", "webs", "my-web")
    needs = [Need("ssm:GetParameter", f"arn:aws:ssm:a:1:parameter/{name}/db") for name in names]
    owned = {
        name: {need.resource for need in needs if Principal("x", team(name).statements(BUILTIN)).may(need)}
        for name in names
    }
    for one, other in permutations(names, 2):
        assert bool(overlap("a", {"a": [one], "b": [other]})) == bool(owned[one] & owned[other]), (one, other)


@pytest.mark.parametrize(
    ("one", "other", "is_refused"),
    [
        ("web", "web", False),
        ("web web-staging", "web-staging", False),
        ("web web-staging", "web", True),
        ("web*", "web", False),
        ("*", "web-staging", False),
        ("web-*", "web", True),
        ("*-prod", "web", True),
        ("db-*", "web", False),
    ],
)
def test_what_a_user_was_given_outright_is_no_overlap(one, other, is_refused):
    teams = {"a": one.split(), "b": other.split()}
    assert bool(overlap("a", teams)) is bool(overlap("b", teams)) is is_refused


async def test_two_operators_at_once_cannot_make_teams_overlap(tmp_path, autojump_clock):
    names = ("web", "web-staging", "db")

    async def give(name):
        with suppress(ClusterError):
            await users.set_policies(here.journal, name, [team(name)])

    async with world(tmp_path) as here:
        await here.journal.offer(Offer(tuple(Put(user_key(name), User().pack()) for name in names)))
        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(give, name)
        given = {name for name, user in (await users.TABLE.list(here.journal)).items() if user.teams}
        assert given in ({"db", "web"}, {"db", "web-staging"})
