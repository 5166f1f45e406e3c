"""The matcher behind users' patterns, and the budget that one request may spend on it. PURE.

A backtracking matcher can be kept busy for years by ``(a+)+b``. This is Thompson's construction: a pattern
becomes a small program, and all of its paths are followed at once (Cox, "Regular Expression Matching: the
Virtual Machine Approach"). That takes at most the program's length times the text's, for each pattern and
each text; a ``Budget`` bounds the sum. Each syntax has its own reader, which puts ``Part``s together.
"""

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import field
from functools import cache, cached_property

from journal.util.lazy import dataclass

WORK_MAX = 500_000
"""Steps of one budget: a fifth of a second or so."""
WORK_A_TEXT = 200
"""Steps that each different text adds to a budget, so that ordinary patterns fit a cluster of any size."""
_KNOWN_MOVES_A_STEP = 4
"""A move that was made before is only looked up, which costs this much less than a step."""
_NEW_MOVE_STEPS = 8

Test = Callable[[str], bool]
Where = Callable[[str, "Budget"], Collection[int]]
"""Returns the positions of a text, from 0 to its length, at which an anchor holds."""
_States = frozenset[int]


class PatternInvalid(ValueError):
    """A pattern that cannot be read; the text says where."""


class BudgetSpent(ValueError):
    """Matching was given up, so nobody knows whether the text matches."""


@dataclass(slots=True)
class Budget:
    """The work that all patterns of one request may do together, and what they have found out so far.

    Nothing is remembered from one budget to the next, so the same request always costs the same.
    """

    steps_max: float = WORK_MAX
    spent: int = 0
    texts: set[str] = field(default_factory=set)
    verdicts: dict[tuple[Program, str], bool] = field(default_factory=dict)
    moves: dict[Program, dict[tuple[_States, str, int], _States]] = field(default_factory=dict)
    sets: dict[_States, _States] = field(default_factory=dict)
    """One object for equal sets of states, which makes comparing them free."""

    def admit(self, text: str) -> None:
        if text not in self.texts and self.spent <= self.steps_max:
            self.texts.add(text)
            self.steps_max += WORK_A_TEXT

    def spend(self, steps: int) -> None:
        """Raises ``BudgetSpent``."""
        self.spent += steps
        if self.spent > self.steps_max:
            raise BudgetSpent("matching takes more steps than a request may; use simpler patterns")


@dataclass(frozen=True, slots=True)
class _Step:
    """Takes a character that passes ``test``; or goes all ``ways`` (relative ones), if its anchor holds."""

    test: Test | None = None
    cost: int = 0
    ways: tuple[int, ...] = ()
    anchor: Where | None = None


@dataclass(frozen=True, slots=True)
class Part:
    """A piece of a pattern. ``emit`` appends its ``size`` steps to a program, which goes on after them."""

    size: int
    emit: Callable[[list[_Step]], None]


class Program:
    """A pattern that is ready to match. Raises ``PatternInvalid`` if it has more than ``steps_max`` steps.

    Repetitions are written out at the first match and at its budget's cost, so reading a pattern is cheap.
    """

    def __init__(self, part: Part, steps_max: int) -> None:
        if part.size > steps_max:
            raise PatternInvalid(f"it is over {steps_max} steps long, repetitions written out")
        self._part = part

    @cached_property
    def steps(self) -> list[_Step]:
        steps: list[_Step] = []
        self._part.emit(steps)
        assert len(steps) == self._part.size
        return steps

    @cached_property
    def _bits(self) -> dict[Where, int]:
        anchors = dict.fromkeys(step.anchor for step in self.steps if step.anchor)
        return {where: 1 << number for number, where in enumerate(anchors)}

    def matches(self, text: str, budget: Budget) -> bool:
        """Say whether the whole of ``text`` matches. Raises ``BudgetSpent``."""
        verdict = budget.verdicts.get((self, text))
        if verdict is None:
            budget.admit(text)
            verdict = budget.verdicts[self, text] = len(text) in self.ends(text, budget)
        return verdict

    def ends(self, text: str, budget: Budget, *, backwards: bool = False) -> set[int]:
        """Return the positions at which a match from the start can end; or, ``backwards``, from the end."""
        budget.spend(_NEW_MOVE_STEPS + len(text) // _KNOWN_MOVES_A_STEP)
        if self not in budget.moves:
            budget.spend(self._part.size)
        holding: dict[int, int] = {}
        for where, bit in self._bits.items():
            positions = where(text, budget)
            budget.spend(len(positions))
            for position in positions:
                holding[position] = holding.get(position, 0) | bit
        order = range(len(text) + 1)
        moves, states, end = budget.moves.setdefault(self, {}), _States(), len(self.steps)
        found = set()
        for position, character in zip(
            reversed(order) if backwards else order, ("", *(text[::-1] if backwards else text)), strict=True
        ):
            move = states, character, holding.get(position, 0)
            if move not in moves:
                reached = self._move(*move, budget)
                moves[move] = budget.sets.setdefault(reached, reached)
            states = moves[move]
            if not states:
                break
            if end in states:
                found.add(position)
        return found

    def _move(self, states: _States, character: str, holding: int, budget: Budget) -> _States:
        """Return the states after a character; "" starts the program. ``holding``: the anchors' bits."""
        budget.spend(sum(self.steps[state].cost for state in states if state < len(self.steps)))
        found = self._reach(self.taking(states, character) if character else [0], holding)
        budget.spend(_NEW_MOVE_STEPS + len(found))
        return found

    def taking(self, states: Iterable[int], character: str) -> list[int]:
        """Return the states that follow these by taking a character."""
        steps, end = self.steps, len(self.steps)
        return [at + 1 for at in states if at < end and (test := steps[at].test) and test(character)]

    def closure(self, states: Iterable[int], *, at_start: bool, at_end: bool) -> _States:
        """Return every state that can be reached without taking a character, past ``START`` and ``END``."""
        return self._reach(states, at_start * self._bits.get(_start, 0) | at_end * self._bits.get(_end, 0))

    def _reach(self, states: Iterable[int], holding: int) -> _States:
        steps, end, todo = self.steps, len(self.steps), list(states)
        found: set[int] = set()
        while todo:
            state = todo.pop()
            if state in found:
                continue
            found.add(state)
            if state < end and ((where := steps[state].anchor) is None or holding & self._bits[where]):
                for way in steps[state].ways:
                    todo.append(state + way)  # noqa: PERF401 - a generator doubles the time of a step
        return frozenset(found)


# -- parts ------------------------------------------------------------------------------


@cache
def _go(*ways: int) -> _Step:
    return _Step(ways=ways)


def one(test: Test, cost: int = 1) -> Part:
    """One character. ``cost``: how many comparisons the test makes at most."""
    return _single(_Step(test=test, cost=cost))


def anchor(where: Where) -> Part:
    return _single(_Step(ways=(1,), anchor=where))


def _single(step: _Step) -> Part:
    return Part(1, lambda steps: steps.append(step))


def sequence(parts: Sequence[Part]) -> Part:
    def emit(steps: list[_Step]) -> None:
        for part in parts:
            part.emit(steps)

    return Part(sum(part.size for part in parts), emit)


def either(branches: Sequence[Part]) -> Part:
    size = sum(branch.size + 2 for branch in branches) - 2

    def emit(steps: list[_Step]) -> None:
        end = len(steps) + size
        for branch in branches[:-1]:
            steps.append(_go(1, branch.size + 2))
            branch.emit(steps)
            steps.append(_go(end - len(steps)))
        branches[-1].emit(steps)

    return Part(size, emit)


def repeat(part: Part, low: int, high: int | None) -> Part:
    if high == 0 or not part.size:
        return sequence(())  # of nothing, any number is nothing

    def emit(steps: list[_Step]) -> None:
        body: list[_Step] = []
        part.emit(body)
        steps += body * low
        if high is None:
            steps += (_go(1, len(body) + 2), *body, _go(-len(body) - 1))
            return
        for left in range(high - low, 0, -1):
            steps += (_go(1, left * (len(body) + 1)), *body)

    return Part(part.size * low + (part.size + 2 if high is None else (part.size + 1) * (high - low)), emit)


def _start(_text: str, _budget: Budget) -> tuple[int]:
    return (0,)


def _end(text: str, _budget: Budget) -> tuple[int]:
    return (len(text),)


START, END = anchor(_start), anchor(_end)
ANY = one(lambda _: True)
ANYTHING = repeat(ANY, 0, None)


def wildcards(patterns: Iterable[str]) -> Part:
    """Any of one or more patterns, in which only ``*`` and ``?`` are special."""
    part_of = cache(lambda sign: {"*": ANYTHING, "?": ANY}.get(sign) or one(sign.__eq__))
    return either([sequence([part_of(sign) for sign in pattern]) for pattern in patterns])
