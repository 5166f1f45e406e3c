"""Certificate lifetimes: when to renew, and when to warn that renewal is overdue. PURE."""

from typing import Final, NamedTuple

RENEWED_AT: Final = (0.5, 0.8)
"""A certificate is renewed at a random fraction of its lifetime in this range, to spread the load."""
ALARM_LEFT: Final = 0.2
"""With less than this fraction of the lifetime left, renewal is overdue."""
DAY_S: Final = 86_400
BACKDATED_S: Final = DAY_S
"""A certificate is valid from this long before its issue, so that a mistaken time zone locks nobody out."""


def serial_time(serial: int) -> float:
    """Return the Unix time in a certificate's serial: that of its issue, unless it had to exceed another."""
    return (serial >> 64) / 1000


class Lifetime(NamedTuple):
    """A certificate's times of issue, expiry and first validity, as Unix time."""

    made_at: float
    ends_at: float
    begins_at: float = 0.0

    @classmethod
    def of(cls, serial: int, begins_at: float, ends_at: float) -> Lifetime:
        """Return a certificate's lifetime. A wrong clock may have put its serial into the future."""
        return cls(min(serial_time(serial), begins_at + BACKDATED_S + 1), ends_at, begins_at)

    def includes(self, now: float) -> bool:
        return self.begins_at <= now < self.ends_at

    def needs_replacing(self, now: float) -> bool:
        """Return whether the certificate is not valid yet, or its renewal is overdue."""
        return now < self.begins_at or self.passed(now) > 1 - ALARM_LEFT

    @property
    def lasts_s(self) -> float:
        return max(self.ends_at - self.made_at, 1.0)

    def passed(self, now: float) -> float:
        """Return the fraction of the lifetime that has elapsed; 1 or more means expired."""
        return (now - self.made_at) / self.lasts_s

    def alarm(self, who: str, now: float) -> str:
        """Return a warning if the certificate has expired or its renewal is overdue, else an empty string."""
        if self.passed(now) <= 1 - ALARM_LEFT:
            return ""
        if now >= self.ends_at:
            return f"the certificate of {who} has expired: it needs a new join token"
        return f"the certificate of {who} was not renewed, and expires in {_span(self.ends_at - now)}"


def _span(seconds: float) -> str:
    for unit, length in (("days", DAY_S), ("hours", 3_600), ("minutes", 60)):
        if seconds >= 2 * length:
            return f"{seconds / length:.0f} {unit}"
    return f"{seconds:.0f} s"
