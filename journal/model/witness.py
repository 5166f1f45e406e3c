"""History ids, which prevent a revision of one history from being mistaken for one of another. PURE.

A cluster id is only a name and can be reused: deleting the data directories and running the same command
again starts a new history under the old id. But two histories never share a data directory, and each
directory has a random *incarnation* (``storage.identity``). So with a revision a node reports a *witness*:
the cluster id and the incarnations of the nodes that it has met, including itself, by node id. The witness
as text is the protocol's ``history`` field.

A client that saved a revision presents the witness when it reconnects, to any node. The node compares it with
the incarnations that it knows. If the two have node ids in common and all their incarnations differ, the
revision is from another cluster. If any one incarnation matches, it is from this cluster: the others may
differ because nodes lose their directories and are replaced. With no node id in common it is accepted.

That is not enough for a restore that keeps the cluster id and certificates, because its nodes have new ids.
So such a restore gives its history a *mark*: its time and a random number. Every directory of that history is
created with the mark, and peers and witnesses must have the same one; other histories have none. Of two marks
the greater is the later. In the text a mark looks like an incarnation with an impossible node id.

A client is pinned to the first cluster that it reaches (``Pin``), so its reads and in-flight offers all
belong to one cluster. The cluster behind an address can change at any moment. So every connection tells its
node which cluster the client expects, and a node of another cluster refuses. Because the node refuses before
doing anything, an offer with an unknown outcome is never decided by two clusters.
"""

import re
from collections.abc import Iterable, Mapping
from typing import NamedTuple
lazy from datetime import UTC, datetime

from journal.errors import InvalidRequest, WrongCluster
from journal.types import NodeId

MD_CLUSTER = "synod-cluster"
"""The metadata key for the cluster id that the caller expects."""
MD_HISTORY = "synod-history"
"""The metadata key for the history that the caller expects."""

FOLDERS_MAX = 9
"""Limit on the data directory ids in a history id; the newest nodes' are kept. A restore's id uses one."""
_MARK_BASE = 5_000_000_000
"""Added to a restore's Unix time to give the number, above any node id, that lists it in a history id."""
MARKED_AT_MAX = 10**10 - 1 - _MARK_BASE
"""The latest restore time that a history id's ten digits can hold, in the year 2128."""
_PREFIX_BYTES = 4
"""Bytes of each data directory's random id (incarnation) that a history id includes."""

_EXAMPLE = "prod/1.0a1b2c3d,2.4e5f6a7b"
_INCARNATION = r"[1-9][0-9]{0,9}\.[0-9a-f]{8}"
_FORM = re.compile(rf"(.*)/({_INCARNATION}(?:,{_INCARNATION}){{0,{FOLDERS_MAX - 1}}})", re.DOTALL)


class Witness(NamedTuple):
    """A history id: the cluster id, the ids of its nodes' data directories, and that of its last restore."""

    cluster: str
    folders: Mapping[NodeId, str]
    """By node id, a prefix of its data directory's random id (incarnation), in hex."""
    mark: str = ""

    def __str__(self) -> str:
        parts = (*(f"{node}.{folder}" for node, folder in self.folders.items()), self.mark)
        return f"{self.cluster}/{','.join(filter(None, parts))}"

    def check(self, other: Witness) -> None:
        """Raise ``WrongCluster`` if ``other`` identifies a different history."""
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
    """Return a new restore mark, the id of the history that a restore at Unix time ``at_s`` begins."""
    return f"{_MARK_BASE + at_s}.{random[:_PREFIX_BYTES].hex()}"


def is_mark(text: str) -> bool:
    return re.fullmatch(_INCARNATION, text) is not None and marked_at(text) >= 0


def marked_at(mark: str) -> int:
    """Return the Unix time of the restore that ``mark`` identifies; 0 if it is empty."""
    return int(mark.partition(".")[0]) - _MARK_BASE if mark else 0


def mark_of(history: str) -> str:
    """Return the restore mark (the id of the last restore) in a history id; empty if there is none."""
    witness = find_witness(history)
    return witness.mark if witness else ""


def describe_mark(mark: str) -> str:
    if not mark:
        return "the original history"

    restored_at = datetime.fromtimestamp(marked_at(mark), UTC)
    return f"the history restored at {restored_at:%F %T} UTC ({mark.partition('.')[2]})"


def check_mark(cluster: str, here: str, there: str) -> None:
    """Raise ``WrongCluster`` unless both sides descend from the same restore, or both from none."""
    if here != there:
        raise WrongCluster(
            f"cluster {cluster} was restored from a backup: this is {describe_mark(here)}, not"
            f" {describe_mark(there)}"
        )


def witness_of(cluster: str, incarnations: Iterable[tuple[NodeId, bytes]], mark: str = "") -> Witness:
    """Return the history id of a node that knows these data directory ids. Empty ones are ignored."""
    known = sorted((node, incarnation) for node, incarnation in incarnations if incarnation)
    newest = known[bool(mark) - FOLDERS_MAX :]
    return Witness(cluster, {node: incarnation[:_PREFIX_BYTES].hex() for node, incarnation in newest}, mark)


def find_witness(text: str) -> Witness | None:
    """Parse a history id; return None if ``text`` is not one, such as a bare cluster id."""
    match = _FORM.fullmatch(text)
    if match is None:
        return None
    parts = match[2].split(",")
    mark = parts.pop() if int(parts[-1].partition(".")[0]) >= _MARK_BASE else ""
    pairs = (folder.split(".") for folder in parts)
    return Witness(match[1], {NodeId(int(node)): folder for node, folder in pairs}, mark)


def is_same_history(one: str, other: str) -> bool:
    """Return whether two values of ``Journal.history``, which changes with the members, name one history."""
    first, second = (find_witness(text) or Witness(text, {}) for text in (one, other))
    try:
        first.check(second)
    except WrongCluster:
        return False
    return True


def without_members(history: str) -> str:
    """Return the part of ``Journal.history`` that survives member changes: the ids of cluster and restore."""
    witness = find_witness(history)
    return str(witness._replace(folders={})).removesuffix("/") if witness else history


def read_witness(text: str) -> Witness:
    """Parse a history id. Raises ``InvalidRequest``."""
    witness = find_witness(text)
    if witness is None:
        raise InvalidRequest("history", f"{text[:100]!r} is not a history id; example: {_EXAMPLE}")
    return witness


_VALID_METADATA = re.compile(r"[!-~]([ -~]*[!-~])?")
"""Text that is valid in gRPC metadata: printable ASCII."""


class Pin:
    """The cluster and history that one client is pinned to. All its connections share this object."""

    def __init__(self, said: str | None = None) -> None:
        """``said``: a cluster id or a saved ``history``. With None, pin to the first cluster reached."""
        self.witness: Witness | None = find_witness(said) if said else None
        """The latest id of the pinned history; None until one is given or a node reports one."""
        self.cluster: str | None = said if self.witness is None else self.witness.cluster
        """The id of the pinned cluster; None until it is known."""

    @property
    def history(self) -> str:
        """The text to save with a revision to resume from it: the history id, else the cluster id, if any."""
        return str(self.witness or self.cluster or "")

    @property
    def metadata(self) -> tuple[tuple[str, str], ...]:
        """The gRPC metadata for each call, by which a node of another cluster or history refuses it."""
        cluster = self.cluster
        if cluster is None or not _VALID_METADATA.fullmatch(cluster):
            return ()  # ``observe`` still checks the node's response
        if self.witness is None:
            return ((MD_CLUSTER, cluster),)
        return ((MD_CLUSTER, cluster), (MD_HISTORY, str(self.witness)))

    def observe(self, cluster: str, history: str) -> None:
        """Record the ids in a node's response. Raises ``WrongCluster`` if they are not the pinned ones."""
        if not cluster:
            return  # a server that implements the node's methods but is not a node
        if self.cluster is None:
            self.cluster = cluster
        elif self.cluster != cluster:
            raise WrongCluster(f"this is cluster {cluster}, not {self.cluster}")
        witness = find_witness(history)
        if witness is None:
            return  # a node whose incarnation its peers have not yet confirmed
        if self.witness is not None:
            witness.check(self.witness)
        self.witness = witness
