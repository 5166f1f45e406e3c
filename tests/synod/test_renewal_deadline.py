"""`synod ca rotate --now` revokes nobody who may still be about to renew."""

import pytest

from synod.cli.identities import RenewalDeadline


@pytest.mark.parametrize(("identities", "over_at"), [(5, 91), (100, 147), (5_000, 5_415)])
def test_it_waits_while_identities_renew_and_for_their_backoff(identities, over_at):
    deadline = RenewalDeadline(identities)
    assert next(now for now in range(9_999) if deadline.is_over(max(1, identities - now), now)) == over_at


def test_the_last_of_thousands_gets_its_whole_backoff_if_the_command_is_run_again():
    deadline = RenewalDeadline(5_000)
    assert next(now for now in range(9_999) if deadline.is_over(1, now)) == 416
