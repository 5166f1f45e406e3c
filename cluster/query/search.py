"""Finds a ``Pattern`` anywhere in a text, fast enough for logs. PURE.

Each step from one set of states to the next is computed once and remembered (a lazy DFA), so a usual pattern
costs one dictionary lookup a character. Computing steps is what a hostile pattern can make expensive, and
that has a budget.
"""

from cluster.query.pattern import Pattern

REMEMBERED_STATES_MAX = 200_000
"""The sizes of all remembered sets together."""

States = frozenset[int]


class TooCostly(Exception):
    """The budget is used up."""


class Search:
    """Searches for one pattern. Set ``steps_left`` to give it a new budget."""

    def __init__(self, pattern: Pattern, steps: int = 0) -> None:
        self.steps_left = steps
        self._program = program = pattern.program
        self._ignores_case = pattern.ignores_case
        self._accepted = len(program.steps)
        """The state in which it has matched."""
        self._next: dict[tuple[States, str], States] = {}
        self._remembered = 0
        self._start = program.closure({0}, at_start=True, at_end=False)
        self._idle = program.closure({0}, at_start=False, at_end=False)
        later = program.closure({0}, at_start=False, at_end=True)
        self._is_anchored = not any(at == self._accepted or program.steps[at].test for at in later)
        """Whether a match can begin only at the start of a text."""

    def finds(self, text: str) -> bool:
        """Say whether some part of ``text`` matches. Raises ``TooCostly``."""
        program, states, known = self._program, self._start, self._next
        accepted, idle = self._accepted, self._idle if self._is_anchored else None
        for character in text.lower() if self._ignores_case else text:
            if accepted in states:
                return True
            states = known.get((states, character)) or self._step(states, character)
            if states is idle:
                return False
        if text and (states, "") in known:
            return accepted in known[states, ""]
        return accepted in (
            self._step(states, "") if text else program.closure({0}, at_start=True, at_end=True)
        )

    def _step(self, states: States, character: str) -> States:
        """Return the states after a character; for "", at the end of the text."""
        if self.steps_left <= 0:
            raise TooCostly
        taken = {0, *self._program.taking(states, character)} if character else set(states)
        following = self._program.closure(taken, at_start=False, at_end=not character)
        self.steps_left -= len(states) + len(following)
        self._remembered += len(following)
        if self._remembered > REMEMBERED_STATES_MAX:
            self._next.clear()
            self._remembered = 0
        following = self._next[states, character] = self._idle if following == self._idle else following
        return following
