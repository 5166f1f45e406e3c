"""Loads over time, in tasks' worth of CPU: 1 keeps one task fully busy. One value every five seconds."""

import math
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass

TICK_S = 5
HOUR_S = 3_600


@dataclass(frozen=True, slots=True)
class Pattern:
    name: str
    seconds: int
    level: Callable[[float], float]
    """By time."""
    noise: float = 0.03
    """The standard deviation, as a part of the level..."""
    lasts_s: float = 10
    """...and about how long a deviation lasts."""

    def load(self, seed: int) -> Iterator[float]:
        rng, kept, deviation = random.Random(f"{self.name} {seed}"), math.exp(-TICK_S / self.lasts_s), 0.0
        shift_s = rng.randrange(0, 60, TICK_S)  # against the minutes of CloudWatch
        for time in range(0, self.seconds, TICK_S):
            deviation = kept * deviation + rng.gauss(0, self.noise * math.sqrt(1 - kept**2))
            yield max(0.0, self.level(time + shift_s) * (1 + deviation))


PATTERNS = (
    Pattern("daily wave", 24 * HOUR_S, lambda time: 11 - 9 * math.cos(2 * math.pi * time / (24 * HOUR_S))),
    Pattern("10-minute spikes", 4 * HOUR_S, lambda time: 16 if 1_200 <= time % HOUR_S < 1_800 else 4),
    Pattern("20-second spikes", 4 * HOUR_S, lambda time: 12 if 600 <= time % 900 < 620 else 4),
    Pattern("noise", 4 * HOUR_S, lambda _time: 8, noise=0.25, lasts_s=30),
)
