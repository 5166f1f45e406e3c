"""Task placement: chooses instances for a request's tasks. PURE."""

from cluster.fit.feasible import Need, Refusal, need_of
from schedulers.placement.place import (
    ZONE_ATTRIBUTE,
    ZONE_SPREAD,
    Plan,
    Request,
    StrategyInvalid,
    levels_of,
    place,
    registered,
    strategy_of,
)

__all__ = [
    "ZONE_ATTRIBUTE",
    "ZONE_SPREAD",
    "Need",
    "Plan",
    "Refusal",
    "Request",
    "StrategyInvalid",
    "levels_of",
    "need_of",
    "place",
    "registered",
    "strategy_of",
]
