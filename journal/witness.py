"""Of which history a revision is: so that nobody takes two histories for one. PURE.

A cluster's id is a name, and names are given again: who deletes the folders and starts the same command
has another history under the old id. What no two histories share is a data folder, and each folder has a
random *incarnation* (``storage.identity``). So a node says with a revision who can bear witness to it: the
cluster's id, and the folders of the nodes that it has met, its own among them, by their numbers. The text of
that is the ``history`` of the protocol.

Whoever kept a revision says it with it when it comes back, to any node. That node knows the folders of the
cluster that it is in. Where it knows nodes by the same numbers, and each with another folder, the revision
is of another cluster. Where one folder is the same, it is of this one, whatever became of the others: nodes
lose their folders, and are replaced. Where no number is the same nothing speaks against it.

That is not enough for a restore that keeps the cluster's id and certificates: its nodes have new numbers. So
it gives its history a *mark*: its time, and a random number. Every folder of that history is created with the
mark, and peers and witnesses must have the same; a history that was never restored so has none. Of two marks
the greater is the later. In the text a mark has the form of a folder, with a number that no node can have:
clients from before there were marks keep it and send it back, and are refused like any other.

A client follows the first cluster that it meets, and never another one (``Pin``): what it has seen, and what
it has under way, is of one cluster only. Behind an address there may be another one from one moment to the
next. So every connection says to its node whom the client follows, and a node of another one refuses. It is
the node that refuses, and before it does anything: so an offer whose fate is open is never decided twice.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from journal.errors import InvalidRequest, WrongCluster
from journal.types import NodeId

MD_CLUSTER = "synod-cluster"
"""The metadata with which a caller says which cluster it expects, by its id."""
MD_HISTORY = "synod-history"
"""The metadata with which it says of which history it is."""

FOLDERS_MAX = 9
"""So many are told: those of the highest numbers, which were given last. A mark counts as one."""
_MARKS_FROM = 5_000_000_000
"""A mark's number is this, plus the seconds since 1970. Nodes' numbers are below 2**32."""
MARKED_AT_MAX = 10**10 - 1 - _MARKS_FROM
"""The last time that fits into ten digits, in the year 2128."""
_TOLD_BYTES = 4
"""Of each incarnation so much is told."""

_EXAMPLE = "prod/1.0a1b2c3d,2.4e5f6a7b"
_FOLDER = r"[1-9][0-9]{0,9}\.[0-9a-f]{8}"
_FORM = re.compile(rf"(.*)/({_FOLDER}(?:,{_FOLDER}){{0,{FOLDERS_MAX - 1}}})", re.DOTALL)


class Witness(NamedTuple):
    """Who can bear witness to a revision."""

    cluster: str
    folders: Mapping[NodeId, str]
    """By node, the beginning of its incarnation, in hex."""
    mark: str = ""

    def __str__(self) -> str:
        parts = (*(f"{node}.{folder}" for node, folder in self.folders.items()), self.mark)
        return f"{self.cluster}/{','.join(filter(None, parts))}"

    def check(self, other: Witness) -> None:
        """Raise ``WrongCluster`` where what ``other`` bears witness to is not of this one's history."""
        if self.cluster != other.cluster:
            raise WrongCluster(f"this is cluster {self.cluster}, not {other.cluster}")
        check_mark(self.cluster, self.mark, other.mark)
        common = self.folders.keys() & other.folders.keys()
        if common and all(self.folders[node] != other.folders[node] for node in common):
            node = min(common)
            here, there = self.folders[node], other.folders[node]
            raise WrongCluster(
                f"cluster {self.cluster} was created again under the same id: the data directory of node"
                f" {node} is {here} here, but was {there}"
            )


def new_mark(at_s: int, random: bytes) -> str:
    """Return the mark of a restore at ``at_s``, in seconds since 1970."""
    return f"{_MARKS_FROM + at_s}.{random[:_TOLD_BYTES].hex()}"


def is_mark(text: str) -> bool:
    return re.fullmatch(_FOLDER, text) is not None and marked_at(text) >= 0


def marked_at(mark: str) -> int:
    """Return the time of a mark's restore; 0 for no mark."""
    return int(mark.partition(".")[0]) - _MARKS_FROM if mark else 0


def mark_of(history: str) -> str:
    """Return the mark in a witness's text; empty if there is none."""
    witness = find_witness(history)
    return witness.mark if witness else ""


def describe_mark(mark: str) -> str:
    if not mark:
        return "the original history"
    from datetime import UTC, datetime  # every command imports this module

    at = datetime.fromtimestamp(marked_at(mark), UTC)
    return f"the history restored at {at:%F %T} UTC ({mark.partition('.')[2]})"


def check_mark(cluster: str, here: str, there: str) -> None:
    """Raise ``WrongCluster`` unless two marks are of one history."""
    if here != there:
        raise WrongCluster(
            f"cluster {cluster} was restored from a backup: this is {describe_mark(here)}, not"
            f" {describe_mark(there)}"
        )


def witness_of(cluster: str, incarnations: Iterable[tuple[NodeId, bytes]], mark: str = "") -> Witness:
    """Return the witness that a node is which knows these folders; those without an incarnation count not."""
    known = sorted((node, incarnation) for node, incarnation in incarnations if incarnation)
    told = known[bool(mark) - FOLDERS_MAX :]
    return Witness(cluster, {node: incarnation[:_TOLD_BYTES].hex() for node, incarnation in told}, mark)


def find_witness(text: str) -> Witness | None:
    """Return the witness whose text this is; None where it is none, such as a mere cluster id."""
    found = _FORM.fullmatch(text)
    if found is None:
        return None
    parts = found[2].split(",")
    mark = parts.pop() if int(parts[-1].partition(".")[0]) >= _MARKS_FROM else ""
    pairs = (folder.split(".") for folder in parts)
    return Witness(found[1], {NodeId(int(node)): folder for node, folder in pairs}, mark)


def is_same_history(one: str, other: str) -> bool:
    """Say whether two values of ``Journal.history`` are of one history. Its text changes with the members."""
    first, second = (find_witness(text) or Witness(text, {}) for text in (one, other))
    try:
        first.check(second)
    except WrongCluster:
        return False
    return True


def without_members(history: str) -> str:
    """Return the part of ``Journal.history`` that stays when members change: cluster id and mark."""
    witness = find_witness(history)
    return str(witness._replace(folders={})).removesuffix("/") if witness else history


def read_witness(text: str) -> Witness:
    """Return the witness whose text this is. Raises ``InvalidRequest``."""
    found = find_witness(text)
    if found is None:
        raise InvalidRequest("history", f"{text[:100]!r} is not a history id; example: {_EXAMPLE}")
    return found


_TRAVELS = re.compile(r"[!-~]([ -~]*[!-~])?")
"""What can be said in metadata: text of ASCII."""


class Pin:
    """One client's. Its connections share it."""

    def __init__(self, said: str | None = None) -> None:
        """``said``: the cluster's id, or a ``history`` that was kept; None: whoever is met first."""
        self.witness: Witness | None = find_witness(said) if said else None
        """The newest of its history, where a node gave one."""
        self.cluster: str | None = said if self.witness is None else self.witness.cluster
        """The id of the cluster that is followed; None as long as none was met."""

    @property
    def history(self) -> str:
        """What to keep beside a revision, to come back with it: the newest witness of the history, or the
        cluster's id where no node gave one. Empty as long as no node was met."""
        return str(self.witness or self.cluster or "")

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """What each call says to its node."""
        cluster = self.cluster
        if cluster is None or not _TRAVELS.fullmatch(cluster):
            return ()  # ``meet`` looks at what the node says
        if self.witness is None:
            return ((MD_CLUSTER, cluster),)
        return ((MD_CLUSTER, cluster), (MD_HISTORY, str(self.witness)))

    def meet(self, cluster: str, history: str) -> None:
        """A node that was told ``metadata`` says of itself that it is of ``cluster`` and ``history``.

        Raises ``WrongCluster`` where that is not the one that is followed.
        """
        if not cluster:
            return  # something else than a node, which serves its methods
        if self.cluster is None:
            self.cluster = cluster
        elif self.cluster != cluster:
            raise WrongCluster(f"this is cluster {cluster}, not {self.cluster}")
        witness = find_witness(history)
        if witness is None:
            return  # of an older version, or one that does not know yet whether its peers take it for itself
        if self.witness is not None:
            witness.check(self.witness)
        self.witness = witness
