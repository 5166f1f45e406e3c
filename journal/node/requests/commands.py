"""Queue of control entries (membership changes, compactions, no-ops) and their callbacks. PURE."""

from collections import deque
from collections.abc import Callable

from journal.errors import JournalError, Unfinished
from journal.types import Revision, Slot
from journal.util.lazy import dataclass

CommandReply = Callable[[Revision | JournalError], None]


@dataclass(slots=True)
class Command:
    value: bytes
    reply: CommandReply


class CommandQueue:
    """The leader's membership, compaction and no-op entries. They take turns with the entries of offers."""

    def __init__(self) -> None:
        self._waiting: deque[Command] = deque()
        self._inflight: dict[Slot, Command] = {}
        self.have_had_turn = False
        """True if one was proposed after the last offers. Queued offers then go before the next one."""

    def __len__(self) -> int:
        """Return the number of entries not yet proposed."""
        return len(self._waiting)

    def add(self, value: bytes, reply: CommandReply) -> None:
        self._waiting.append(Command(value, reply))

    def next(self) -> Command:
        return self._waiting.popleft()

    def proposed(self, slot: Slot, command: Command) -> None:
        self._inflight[slot] = command
        self.have_had_turn = True

    def folded(self, slot: Slot, revision: Revision) -> None:
        """Reply to the command that was proposed in ``slot``, if any."""
        command = self._inflight.pop(slot, None)
        if command is not None:
            command.reply(revision)

    def fail(self, error: JournalError) -> None:
        """Fail all commands with ``error``'s text and the slot in which each may yet be chosen (0: none)."""
        commands = [*((Slot(0), command) for command in self._waiting), *self._inflight.items()]
        self._waiting.clear()
        self._inflight.clear()
        for slot, command in commands:
            command.reply(Unfinished(str(error), slot))
