"""A queue at which parties take turns, and get equal amounts of work. PURE.

This is deficit round robin, but a party pays afterwards, because an item's cost shows only when it is served.
A party that overdraws its credit sits out rounds until it has paid. So an item of another party waits for one
turn of each, at most. Within a party, clients take turns item by item. Each client's items keep their order.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator, Sequence
from typing import Final

from journal.intake.parties import Party

DEBT_ROUNDS_MAX: Final = 8
"""The most rounds that a party sits out. Its next item may be a small write, which must not wait long."""


class _Account[T]:
    __slots__ = ("clients", "credit", "party")

    def __init__(self, party: Party, credit: int) -> None:
        self.party = party
        self.credit = credit
        self.clients: OrderedDict[bytes, deque[T]] = OrderedDict()
        """The party's items by client, in the order of their turns. Empty if it has only a debt."""


class WorkQueue[T]:
    """``first`` begins a turn, which lasts until ``pop`` or ``charge`` has used up the party's credit."""

    def __init__(self, turn_work: int) -> None:
        self.turn_work = turn_work
        """The credit that a party gets in each round."""
        self.count = 0
        self.current: T | None = None
        """What ``first`` returned last, while it is queued."""
        self._accounts: dict[Party, _Account[T]] = {}
        self._round = deque[_Account[T]]()
        self.resting: dict[Party, _Account[T]] = {}
        """The parties that get no turn until ``resume``. Their items are not in ``count``."""
        self._items = deque[T]()  # those of the client whose turn it is

    def __iter__(self) -> Iterator[T]:
        accounts = *self._round, *self.resting.values()
        return (item for account in accounts for items in account.clients.values() for item in items)

    def items_of(self, party: Party) -> list[T]:
        account = self._accounts.get(party)
        return [item for items in account.clients.values() for item in items] if account else []

    def add(self, party: Party, client: bytes, item: T) -> None:
        account = self._accounts.get(party)
        if account is None:
            account = self._accounts[party] = _Account(party, self.turn_work)
            self._round.append(account)
        if client in account.clients:
            account.clients[client].append(item)
        else:
            account.clients[client] = deque((item,))
        self.count += party not in self.resting

    def first(self) -> T:
        """Return the item whose turn it is; the queue must not be empty. Call it only when the item can be
        served, because those that arrive afterwards wait for it."""
        accounts = self._round
        while (account := accounts[0]).credit <= 0 or not account.clients:
            if account.credit > 0:
                del self._accounts[accounts.popleft().party]
            else:
                account.credit += self.turn_work
                accounts.rotate(-1)
        self._items = items = next(iter(account.clients.values()))
        self.current = item = items[0]
        return item

    def charge(self, work: int) -> None:
        """Charge the party of the first item for a part of its work."""
        account = self._round[0]
        account.credit = max(account.credit - work, -DEBT_ROUNDS_MAX * self.turn_work)

    def pop(self, work: int) -> None:
        """Remove the item that ``first`` returned, and charge its party for ``work``."""
        account, items = self._round[0], self._items
        items.popleft()
        self.count -= 1
        self.current = None
        if not items and work < account.credit and len(account.clients) == 1:
            del self._accounts[self._round.popleft().party]
            return
        client, _items = account.clients.popitem(last=False)
        if items:
            account.clients[client] = items
        self.charge(work)

    def insert(self, items: Sequence[T]) -> None:
        """Queue more of the same client's ``items`` right behind the one that ``first`` returned."""
        first = self._items.popleft()
        self._items.extendleft((*reversed(items), first))
        self.count += len(items)

    def rest(self) -> None:
        """Give the party of the first item no further turn."""
        account = self._round.popleft()
        self.resting[account.party], self.current = account, None
        self.count -= sum(map(len, account.clients.values()))

    def resume(self, party: Party) -> None:
        self._round.append(account := self.resting.pop(party))
        self.count += sum(map(len, account.clients.values()))

    def put_first(self, party: Party, client: bytes, items: Sequence[T]) -> None:
        """Put ``items`` before the others of a resting party's client. Only the first is queued already."""
        queued = self.resting[party].clients[client]
        queued.remove(items[0])
        queued.extendleft(reversed(items))

    def prefer(self, party: Party) -> None:
        """Give the turn to ``party``, which has items, for at least one of them."""
        account = self._accounts[party]
        account.credit = max(account.credit, 1)
        self._round.remove(account)
        self._round.appendleft(account)

    def clear(self) -> None:
        """Drop all items and debts."""
        self.count, self.current, self._items = 0, None, deque()
        self._accounts.clear()
        self._round.clear()
        self.resting.clear()
