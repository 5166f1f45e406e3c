"""A cluster with one service, and its members."""

from schedulers.service.rolling import Member, Phase
from tests.schedulers.service_world import ServiceWorld

SOON_S = 30.0


def world(instances: int = 6, *, zones: str = "abc", seed: int = 0, **options: int) -> ServiceWorld:
    made = ServiceWorld(seed)
    for number in range(instances):
        made.add_instance(f"i{number}", zone=zones[number % len(zones)] if zones else "", **options)
    return made


def member(number: int, phase: Phase = Phase.HEALTHY, deployment: str = "new", **facts: object) -> Member:
    return Member(id=f"t{number}", instance=f"i{number}", phase=phase, deployment=deployment, **facts)  # type: ignore[arg-type]
