"""Records that a node holds what version 1.0 cannot handle (``journal.intake.newer``). PURE.

The flag is the format of the data directory, so 1.0 refuses to open it. It is never cleared: the log and the
key space's history outlive the lease.
"""

from __future__ import annotations

from collections.abc import Mapping

from journal.intake.admission import Proposal
from journal.intake.newer import has_newer, was_admitted
from journal.node.disk.writer import Writer
from journal.space.leases import Lease
from journal.storage.newer import has_newer_format, newer_writes


class NewerFlag:
    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._writes = newer_writes(writer.storage)  # now, because the record may be damaged later
        self.is_set = has_newer_format(writer.storage)

    def set(self) -> None:
        """Set the flag. It is durable no later than any log record queued after this call."""
        if not self.is_set:
            self._writer.log(self._writes)
        self.is_set = True

    def check_proposal(self, proposal: Proposal) -> None:
        """Set the flag if a leader's entry has such an offer. Only others' entries pass the validator."""
        if not self.is_set and any(has_newer(batch[3], proposal.work) for batch in proposal.batches):
            self.set()

    def check_leases(self, leases: Mapping[int, Lease]) -> None:
        """Set the flag if a key space that did not come through the log has such a lease."""
        if not self.is_set and was_admitted(leases):
            self.set()
