"""A settled service behind balancers."""

from tests.schedulers.balanced_world import BalancedWorld


def settled(seed=0, copies=1, **service):
    here = BalancedWorld(seed, copies)
    here.create(desired=3, **service)
    here.run_until(here.steady, 60)
    return here
