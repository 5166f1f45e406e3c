"""The regular expressions of the query language, read into programs of ``cluster.query.automaton``. PURE.

What needs backtracking (back references) is refused, and so is looking around.

Known: literals, ``.``, ``[a-z]`` and ``[^a-z]``, ``\\d \\w \\s`` and their capitals, other escapes,
groups, ``|``, ``* + ? {m} {m,} {m,n}`` (lazy ones too: it changes nothing here), ``^``, ``$``, and
``(?i)`` at the beginning. The whole value must match.
"""

import math

from cluster.query.automaton import (
    END,
    START,
    Budget,
    Part,
    PatternInvalid,
    Program,
    Test,
    either,
    one,
    repeat,
    sequence,
)

PROGRAM_STEPS_MAX = 2_000
NESTING_MAX = 50
REPEAT_MAX = 1_000
REMEMBERED_VALUES_MAX = 1_000
_REPEATS = ("*", "+", "?", "{")


class PatternMalformed(PatternInvalid):
    """A pattern that no dialect of regular expressions reads, unlike one that asks for more than we have."""


class Pattern:
    """A pattern that is ready to match. Raises ``PatternInvalid``."""

    def __init__(self, text: str) -> None:
        self.text = text
        self.ignores_case = text.startswith("(?i)")
        self.program = Program(_Reader(text, self.ignores_case).whole(), PROGRAM_STEPS_MAX)
        self._known: dict[str, bool] = {}

    def matches(self, value: str, budget: Budget | None = None) -> bool:
        """Say whether the whole of ``value`` matches. With a budget, raises ``BudgetSpent``."""
        if budget is not None:
            return self.program.matches(value.lower() if self.ignores_case else value, budget)
        known = self._known.get(value)
        if known is None:
            if len(self._known) >= REMEMBERED_VALUES_MAX:
                self._known.clear()
            known = self._known[value] = self.matches(value, Budget(math.inf))
        return known


class _Reader:
    """Reads a pattern by recursive descent. ``folds``: it begins with ``(?i)``; values are lowercased."""

    def __init__(self, text: str, folds: bool) -> None:
        self.text = text
        self.folds = folds
        self.at = len("(?i)") if folds else 0
        self.depth = 0

    def whole(self) -> Part:
        part = self.alternatives()
        if self.at < len(self.text):
            raise self.error("a ')' without its '('", PatternMalformed)
        return part

    def alternatives(self) -> Part:
        self.depth += 1
        if self.depth > NESTING_MAX:
            raise self.error(f"more than {NESTING_MAX} nested groups")
        branches = [self.sequence()]
        while self.peek() == "|":
            self.at += 1
            branches.append(self.sequence())
        self.depth -= 1
        return either(branches)

    def sequence(self) -> Part:
        parts: list[Part] = []
        while self.peek() not in ("", "|", ")"):
            parts.append(self.repeated())
        return sequence(parts)

    def repeated(self) -> Part:
        part = self.atom()
        if self.peek() not in _REPEATS:
            return part
        low, high = self.bounds()
        if self.peek() == "?":
            self.at += 1
        if self.peek() in _REPEATS:
            raise self.error("a repetition of a repetition (or a possessive one) is not supported")
        return repeat(part, low, high)

    def bounds(self) -> tuple[int, int | None]:
        sign = self.take()
        if sign != "{":
            return {"*": (0, None), "+": (1, None), "?": (0, 1)}[sign]
        end = self.text.find("}", self.at)
        low, comma, high = self.text[self.at : end if end >= 0 else self.at].partition(",")
        if not low.isdecimal() or (high and not high.isdecimal()):
            raise self.error("expected a number after '{', as in {2}, {2,} or {2,3}")
        self.at = end + 1
        bounds = int(low[:6]), (int(high[:6]) if high else None) if comma else int(low[:6])
        if max(bounds[0], bounds[1] or 0) > REPEAT_MAX or (bounds[1] is not None and bounds[1] < bounds[0]):
            raise self.error(f"the bounds of a repetition must be ascending, and at most {REPEAT_MAX}")
        return bounds

    def atom(self) -> Part:
        character = self.take()
        match character:
            case "(":
                return self.group()
            case "[":
                return self.characters()
            case ".":
                return one(lambda c: c != "\n")
            case "\\":
                return one(self.escape())
            case "^":
                return START
            case "$":
                return END
            case "*" | "+" | "?" | "{":
                self.at -= 1
                raise self.error(f"nothing to repeat before {character!r}", PatternMalformed)
        return sequence([one(each.__eq__) for each in (character.lower() if self.folds else character)])

    def group(self) -> Part:
        if self.peek() == "?":
            if not self.text.startswith("?:", self.at):
                raise self.error("of groups with '?', only (?:…) is supported")
            self.at += 2
        part = self.alternatives()
        if self.peek() != ")":
            raise self.error("a '(' without its ')'", PatternMalformed)
        self.at += 1
        return part

    def characters(self) -> Part:
        """Read a class, from after its ``[``."""
        negated = self.peek() == "^"
        self.at += negated
        tests: list[Test] = []
        while not tests or self.peek() != "]":
            first = self.take()
            if first == "\\":
                escaped = self.escape()
                tests.append(escaped)
                continue
            if not first:
                raise self.error("a '[' without its ']'", PatternMalformed)
            if self.peek() == "-" and self.text[self.at + 1 : self.at + 2] not in ("", "]"):
                self.at += 1
                last = self.take()
                if last == "\\" or last < first:
                    raise self.error("invalid character range")
                tests.append(self.between(first, last))
            else:
                tests.append(self.between(first, first))
        self.at += 1
        return one(lambda c: any(test(c) for test in tests) != negated, len(tests) + 1)

    def between(self, first: str, last: str) -> Test:
        if self.folds:
            return lambda c: first <= c <= last or (len(upper := c.upper()) == 1 and first <= upper <= last)
        return lambda c: first <= c <= last

    def escape(self) -> Test:
        character = self.take()
        if not character:
            raise self.error("the pattern ends with '\\'", PatternMalformed)
        known = _CLASSES.get(character)
        if known is not None:
            return known
        literal = {"t": "\t", "n": "\n", "r": "\r"}.get(character, character)
        if literal == character and character.isalnum():
            raise self.error(f"'\\{character}' is not supported")
        return lambda c: c == literal

    def peek(self) -> str:
        return self.text[self.at : self.at + 1]

    def take(self) -> str:
        character = self.peek()
        self.at += len(character)
        return character

    def error(self, why: str, kind: type[PatternInvalid] = PatternInvalid) -> PatternInvalid:
        return kind(f"{why} (at its character {self.at + 1})")


def _is_word(character: str) -> bool:
    return character == "_" or (character.isascii() and character.isalnum())


_CLASSES: dict[str, Test] = {
    "d": lambda c: c in "0123456789",
    "D": lambda c: c not in "0123456789",
    "w": _is_word,
    "W": lambda c: not _is_word(c),
    "s": lambda c: c in " \t\n\r\f\v",
    "S": lambda c: c not in " \t\n\r\f\v",
}
